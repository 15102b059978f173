//! Undoes what a failed handler has done to its state. `python/mobula/_streams/undo.py` does the same.
//!
//! Copying a state before each call would cost more than most handlers. So the stage logs the calls that succeed,
//! and after a failure repeats the calls of that key on its last snapshot. Each checkpoint is a snapshot.
//!
//! Even that log costs a tenth of the speed or more. A stream with a journal therefore begins without it. At its first
//! failure it starts again from its checkpoint, and keeps the log from then on.
//!
//! - **UN-1** A state is its snapshot with all its logged calls applied.
//! - **UN-2** No call is repeated twice, because an undo ends with a snapshot.
//! - **UN-3** Nothing sees a state that could not be undone, and that restart passes no result to a function twice.

use std::iter::successors;
use std::ops::Range;

use serde::Serialize;

use super::state::Live;
use crate::actor::{StreamActor, StreamContext};
use crate::error::catch_panic;
use crate::time::Millis;
use crate::windows::{Findings, Setting};

/// The index of a call in its log.
pub(super) type CallNumber = u32;

/// The calls of all keys of a stage since their snapshots.
#[derive(Default)]
pub(super) struct CallLog {
    calls: Vec<LoggedCall>,
    events: Vec<u8>,
}

pub(super) struct LoggedCall {
    /// The call of the same key before this one.
    pub(super) previous: Option<CallNumber>,
    pub(super) time: Millis,
    /// Where the log has the event. A timer has none.
    pub(super) event: Option<Range<usize>>,
    /// It is there if it differs from that of the stage.
    pub(super) setting: Option<Box<Setting>>,
}

impl CallLog {
    /// Copies an event before its handler consumes it.
    #[inline]
    pub(super) fn add_event(&mut self, event: &impl Serialize) -> Range<usize> {
        let start = self.events.len();
        // This matters only to an undo, which then finds that the event cannot be decoded.
        let _ = catch_panic(|| rmp_serde::encode::write_named(&mut self.events, event));
        start..self.events.len()
    }

    #[inline]
    pub(super) fn add_call(&mut self, call: LoggedCall) -> CallNumber {
        self.calls.push(call);
        (self.calls.len() - 1) as CallNumber
    }

    pub(super) fn bytes(&self) -> usize {
        self.events.len() + size_of_val(&self.calls[..])
    }

    /// Each key must have taken a snapshot before (UN-1).
    pub(super) fn clear(&mut self) {
        self.calls.clear();
        self.events.clear();
    }

    /// Gives an actor the state that it had after its last logged call. The setting of its stage must be current.
    pub(super) fn undo<A: StreamActor>(&self, live: &mut Live<A>, key: &str) -> Result<(), String> {
        let at = |number: Option<CallNumber>| self.calls.get(number? as usize);
        let calls: Vec<_> = successors(at(live.last_call), |call| at(call.previous)).collect();
        let (mut actor, mut ctx) = (live.as_of_snapshot(key)?, StreamContext::new(key.to_owned()));
        for call in calls.iter().rev() {
            catch_panic(|| self.repeat(call, &mut actor, &mut ctx)).flatten()?;
        }
        live.actor = actor;
        if !calls.is_empty() {
            // The next checkpoint reports a state that cannot be stored, and until then its log remains.
            let _ = live.take_snapshot();
        }
        Ok(())
    }

    fn repeat<A: StreamActor>(
        &self,
        call: &LoggedCall,
        actor: &mut A,
        ctx: &mut StreamContext<A>,
    ) -> Result<(), String> {
        let _setting = call.setting.as_ref().map(|setting| setting.enter());
        ctx.begin(call.time, call.event.is_none());
        let handled = match call.event.clone().map(|it| rmp_serde::from_slice(&self.events[it])) {
            Some(event) => actor.handle(event.map_err(|why| why.to_string())?, ctx),
            None => actor.wake(ctx),
        };
        if let Some(findings) = Findings::take()
            && !ctx.outputs.is_empty()
        {
            findings.seal_windows();
        }
        handled.map_err(|fault| fault.to_string())
    }
}
