//! Names the actors that wait for each other, when a call of one of them times out.
//!
//! A call from a handler to an actor of the same node is entered in a table once half of its time has passed.
//! Calls that are answered sooner, which is nearly all of them, never touch the table.
//!
//! Invariant **CY-1**: finding a cycle changes only the error of a call, and never when it ends.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::cell::CellState;
use crate::id::ActorId;
use crate::runtime::alarm::current_cell;

/// The actors whose answers each handler waits for. An actor is known by the address of its cell.
#[derive(Default)]
struct Waits(Mutex<HashMap<usize, Vec<Callee>>>);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Callee {
    cell: usize,
    id: ActorId,
    kind: &'static str,
}

/// An entry in the table, until it is dropped.
pub(super) struct Wait {
    waits: Arc<Waits>,
    caller: usize,
    callee: Callee,
}

impl Wait {
    /// Records that the current handler waits for `target`. Returns `None` outside of an actor.
    pub(super) fn begin(target: &CellState) -> Option<Box<Self>> {
        let caller = current_cell()?;
        let cell = std::ptr::from_ref(target).addr();
        let callee = Callee { cell, id: target.id(), kind: target.kind_info().kind };
        let waits = target.engine().attached::<Waits>();
        waits.table().entry(caller).or_default().push(callee);
        Some(Box::new(Self { waits, caller, callee }))
    }

    /// Describes the calls that lead from the callee back to the caller, if there are such.
    pub(super) fn cycle(&self) -> Option<String> {
        let path = self.path_to_caller()?;
        let named = |callee: &Callee| format!("{} {}", callee.kind, callee.id);
        let (caller, others) = path.split_last()?;
        let cycle = if others.is_empty() {
            format!("{} calls itself", named(caller))
        } else {
            let waited_for: Vec<_> = path.iter().map(named).collect();
            format!("{} waits for {}", named(caller), waited_for.join(", which waits for "))
        };
        tracing::warn!(target: "mobula::actors", "a call has timed out because {cycle}");
        Some(cycle)
    }

    fn path_to_caller(&self) -> Option<Vec<Callee>> {
        let table = self.waits.table();
        let (mut paths, mut seen) = (vec![vec![self.callee]], HashSet::new());
        while let Some(path) = paths.pop() {
            let last = path.last()?.cell;
            if last == self.caller {
                return Some(path);
            }
            let callees = table.get(&last).into_iter().flatten();
            let unseen = callees.filter(|callee| seen.insert(callee.cell));
            paths.extend(unseen.map(|callee| [&path[..], &[*callee]].concat()));
        }
        None
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        let mut table = self.waits.table();
        let Some(callees) = table.get_mut(&self.caller) else { return };
        if let Some(place) = callees.iter().position(|callee| *callee == self.callee) {
            callees.swap_remove(place);
        }
        if callees.is_empty() {
            table.remove(&self.caller);
        }
    }
}

impl Waits {
    fn table(&self) -> MutexGuard<'_, HashMap<usize, Vec<Callee>>> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
