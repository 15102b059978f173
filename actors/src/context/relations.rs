//! Actors that end together with a run: its children and the actors it is linked to.
//!
//! Invariants:
//! - **Y-1** Children end before the end of their parent is reported, the youngest first.
//! - **Y-2** If one of two linked runs ends abnormally, the other ends with the same exit. No other
//!   run is affected.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use tokio::sync::oneshot;

use crate::actor::Actor;

use crate::settings::Shutdown;

use crate::cell::Control;
use crate::context::Context;
use crate::error::SpawnError;
use crate::exit::Exit;
use crate::id::ActorId;
use crate::monitor::Monitor;
use crate::reference::{ActorRef, Route};
use crate::spec::Spec;

/// The children and links of one run. Ended ones are removed before a list grows.
#[derive(Default)]
pub(crate) struct Relations {
    children: Vec<ChildHandle>,
    links: Vec<Link>,
}

struct Link {
    other: ActorId,
    /// Expires when the other run has ended.
    bond: Weak<()>,
    is_undone: Arc<AtomicBool>,
}

struct ChildHandle {
    control: Arc<dyn Control>,
    shutdown: Shutdown,
}

impl<A: Actor> Context<A> {
    /// Starts a child on this node and waits until its `start` has returned. The child ends with
    /// this run at the latest: when the run ends, its children are stopped in reverse order, each
    /// as the `shutdown` of its spec says, before the end of the run is reported. The parent is not
    /// notified when a child ends; use [`monitor`](Self::monitor) or [`link`](Self::link) for that.
    /// The child is not restarted; use a supervisor for that.
    ///
    /// # Errors
    /// Returns [`SpawnError`]; nothing is left behind.
    ///
    /// # Cancel safety
    /// If the future is dropped, the child is killed.
    pub async fn spawn<B: Actor, R>(
        &mut self,
        spec: Spec<B, R>,
    ) -> Result<ActorRef<B::Msg>, SpawnError> {
        let shutdown = spec.settings.shutdown;
        let engine = self.engine().clone();
        let child = engine.spawn_for(spec, Some(self.id())).await?;
        self.adopt_child(&child, shutdown);
        Ok(child)
    }

    /// Makes an actor of [`Engine::spawn_for`](crate::Engine::spawn_for) end with this run.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn adopt_child<M: Send + 'static>(&mut self, child: &ActorRef<M>, shutdown: Shutdown) {
        if let Ok(cell) = child.locate() {
            self.adopt(cell.into_owned(), shutdown);
        }
    }

    pub(crate) fn adopt(&mut self, control: Arc<dyn Control>, shutdown: Shutdown) {
        let children = &mut self.relations().children;
        if children.len() == children.capacity() {
            children.retain(|child| !child.control.has_ended());
        }
        children.push(ChildHandle { control, shutdown });
    }

    /// Links this run to the current run of `other`, on any node. When one of them ends with an
    /// exit other than [`Exit::Normal`] or [`Exit::Drained`], the other is killed with the same
    /// exit. If the target has no run, it counts as having ended with [`Exit::NoProc`]. A second
    /// link to the same run has no effect. Supervisors trap exits, so a link does not end them.
    pub fn link<M: Send + 'static>(&mut self, other: &ActorRef<M>) {
        let (them, me) = (other.id(), self.id());
        let links = &mut self.relations().links;
        let exists = links.iter().any(|link| link.other == them && link.bond.strong_count() > 0);
        if exists || them == me {
            return;
        }
        if links.len() == links.capacity() {
            links.retain(|link| link.bond.strong_count() > 0);
        }
        // The run may have been dropped when its end is passed on, so `unlink` has a flag of its own.
        let (bond, is_undone) = (Arc::new(()), Arc::new(AtomicBool::new(false)));
        links.push(Link { other: them, bond: Arc::downgrade(&bond), is_undone: is_undone.clone() });
        let to_them = other.fate(Arc::downgrade(&bond));
        let alive = Some(Arc::downgrade(&bond));
        let (me, epoch, undone) = (Arc::downgrade(&self.cell), self.epoch(), is_undone.clone());
        other.watch(Monitor {
            on_down: Box::new(move |down| {
                drop(bond);
                if let Some(cell) = me.upgrade().filter(|_| !undone.load(Ordering::SeqCst)) {
                    cell.exit_linked(epoch, &down.exit);
                }
            }),
            watcher: Some(self.token()),
        });
        let on_down = Box::new(move |down: crate::exit::Down| {
            if !is_undone.load(Ordering::SeqCst) {
                to_them(&down.exit);
            }
        });
        self.cell.watch(Monitor { on_down, watcher: alive });
    }

    /// Undoes the [link](Self::link) that this run has made to `other`, in both directions. Does nothing if
    /// there is none. A link that `other` has made to this run is for `other` to undo.
    pub fn unlink<M: Send + 'static>(&mut self, other: &ActorRef<M>) {
        for link in self.relations().links.extract_if(.., |link| link.other == other.id()) {
            link.is_undone.store(true, Ordering::SeqCst);
        }
    }

    /// Prevents exits of linked actors from ending this one. Used by supervisors, which are
    /// notified of the ends of their children in another way.
    pub fn trap_exits(&mut self) {
        self.cell.trap();
    }

    fn relations(&mut self) -> &mut Relations {
        self.cold().relations.get_or_insert_default()
    }
}

impl<M: Send + 'static> ActorRef<M> {
    /// Returns a function that ends the current run with the exit of a linked one. `bond` expires
    /// when that run ends.
    fn fate(&self, bond: Weak<()>) -> Box<dyn FnOnce(&Exit) + Send> {
        match &self.0 {
            Route::Local(cell) => {
                let (cell, epoch) = (Arc::downgrade(cell), cell.epoch());
                Box::new(move |exit| {
                    if let Some(cell) = cell.upgrade() {
                        cell.exit_linked(epoch, exit);
                    }
                })
            }
            Route::Routed(_) => Box::new(|_| {}),
            Route::Remote(remote) => {
                let remote = remote.clone();
                Box::new(move |exit| {
                    if exit.is_shared() && bond.strong_count() > 0 {
                        remote.carrier.stop(&remote.address, exit.clone(), true);
                    }
                })
            }
        }
    }
}

impl Relations {
    pub(crate) fn has_children(&self) -> bool {
        !self.children.is_empty()
    }

    /// Stops the children, the youngest first (Y-1).
    pub(crate) async fn end(self) {
        for child in self.children.into_iter().rev() {
            child.end().await;
        }
    }
}

impl ChildHandle {
    async fn end(self) {
        let (told, mut gone) = oneshot::channel::<()>();
        self.control.monitor(Monitor::new(move |_| drop(told)));
        match self.shutdown {
            Shutdown::Brutal => self.control.kill(Exit::Killed),
            Shutdown::Infinity => self.control.stop(Exit::Shutdown),
            Shutdown::After(timeout) => {
                self.control.stop(Exit::Shutdown);
                if tokio::time::timeout(timeout, &mut gone).await.is_err() {
                    self.control.kill(Exit::Killed);
                } else {
                    return;
                }
            }
        }
        // Completes when the monitor is called and dropped.
        let _ = gone.await;
    }
}
