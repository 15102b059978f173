//! The sink that passes results to a function.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mobula_actors::{Fault, Wire};
use mobula_connectors::Outcome;

use super::Sink;
use crate::batch::{self, Batch, Event, Events, Stamp, Unsendable, typed_mut};
use crate::destination::{Destination, Naming, Pace, Receiver, Revisions};
use crate::limits::{CALL_TIMEOUT, ROUND_RECORDS};
use crate::steps::Scope;
use crate::time::{Millis, within};

/// A result that is passed to the function of [`Sink::call`].
#[derive(Clone)]
pub struct Effect<T> {
    /// The event.
    pub value: T,
    stamp: Stamp,
    naming: Naming,
    /// For a revision that nothing has expected so far, whether the function has looked at it.
    is_noticed: Option<Arc<AtomicBool>>,
}

impl<T> Effect<T> {
    /// Returns an idempotency key: unique among the results of this sink, and the same each time that the
    /// result is delivered, also after a deploy that adds or removes stages. A revision has a key of its own.
    #[must_use]
    pub fn key(&self) -> String {
        match &self.naming {
            Naming::Present(stream) => self.stamp.id(stream),
            Naming::Former(stream) => self.stamp.former_id(stream),
        }
    }

    /// Returns the event time.
    #[must_use]
    pub fn time(&self) -> Millis {
        self.stamp.own_time()
    }

    /// Returns how many results of the same window have come before this one, which replaces them. It is 0
    /// for whatever is no result of a window.
    ///
    /// The stream warns if the function accepts revisions without calling this, unless the stream states its
    /// [lateness](crate::Stream::lateness) or the handler has looked at them.
    #[must_use]
    pub fn revision(&self) -> u32 {
        self.is_noticed.iter().for_each(|it| it.store(true, Ordering::Relaxed));
        self.peek_revision()
    }

    /// Like [`revision`](Self::revision), but does not count as a look by the function.
    pub(crate) fn peek_revision(&self) -> u32 {
        self.stamp.origin().map_or(0, |origin| origin.revision)
    }
}

impl<T: Wire + Clone> Sink<T> {
    /// Passes results to a function **at least once**, in batches of up to 16,384 and in order. After a crash,
    /// it gets the results since the last checkpoint again, and can recognise them by [`Effect::key`].
    ///
    /// A batch is retried until the function succeeds within 60 s, and the stream waits meanwhile. After a
    /// [permanent](Fault::permanent) fault, the stream is stuck. After such a fault or three others, it gets smaller
    /// batches, so that the stream can name a result that it fails for, which `skip` then sets aside.
    ///
    /// # Examples
    /// ```
    /// use mobula_streams::{Effect, Sink};
    ///
    /// let alerts = Sink::call(|alerts: Vec<Effect<String>>| async move {
    ///     alerts.iter().for_each(|alert| println!("{}: {}", alert.key(), alert.value));
    ///     Ok(())
    /// });
    /// ```
    pub fn call<F>(deliver: impl Fn(Vec<Effect<T>>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Fault>> + Send + 'static,
    {
        let function = Function::<T>(Box::new(move |effects| Box::pin(deliver(effects))));
        Self::to(Destination::Function(Arc::new(function)))
    }
}

impl<T: PartialEq> PartialEq for Effect<T> {
    fn eq(&self, other: &Self) -> bool {
        (&self.value, &self.stamp, &self.naming) == (&other.value, &other.stamp, &other.naming)
    }
}

impl<T: Eq> Eq for Effect<T> {}

impl<T: fmt::Debug> fmt::Debug for Effect<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Effect").field(&self.key()).field(&self.time()).field(&self.value).finish()
    }
}

struct Function<T>(Box<dyn Fn(Vec<Effect<T>>) -> Outcome<'static, ()> + Send + Sync>);

impl<T: Wire + Clone> Receiver for Function<T> {
    fn copy(&self, events: &mut Batch, sink: usize, from: Millis, scope: &mut Scope) -> Batch {
        let events = typed_mut::<T>(events);
        let mut copies = Vec::with_capacity(events.len());
        let is_copied = |it: &&Event<T>| {
            scope.is_output(&it.stamp, from) && !scope.skips_result(it, sink, from)
        };
        copies.extend(events.iter().filter(is_copied).cloned());
        if scope.lateness.is_stated {
            copies.iter_mut().for_each(|it| it.stamp.expect_revision());
        }
        Box::new(Events::from(copies))
    }

    fn decode(&self, bytes: &[u8]) -> Result<Batch, Unsendable> {
        batch::decode::<T>(bytes)
    }

    fn receive<'a>(
        &'a self,
        naming: Naming,
        pace: Pace,
        results: &'a mut Batch,
    ) -> Outcome<'a, Revisions> {
        let results = typed_mut::<T>(results);
        Box::pin(async move {
            let (full, mut is_searching) = (ROUND_RECORDS as usize, pace == Pace::Searching);
            let mut size = if is_searching { 1 } else { full };
            let has_revisions = results.iter().any(|it| it.stamp.is_unexpected_revision());
            let is_noticed = Arc::new(AtomicBool::new(!has_revisions));
            while let count @ 1.. = results.len().min(size) {
                let effect = |Event { stamp, value }: Event<T>| {
                    let is_noticed = stamp.is_unexpected_revision().then(|| is_noticed.clone());
                    Effect { value, stamp, naming: naming.clone(), is_noticed }
                };
                let effects = results.range(..count).cloned().map(effect).collect();
                let too_slow =
                    || Fault::new(format!("it has not returned within {CALL_TIMEOUT:?}"));
                match within(CALL_TIMEOUT, (self.0)(effects)).await.ok_or_else(too_slow).flatten() {
                    Ok(()) => {
                        results.drain(..count);
                        size = full.min(2 * size);
                    }
                    Err(fault) if count > 1 && (is_searching || fault.is_permanent()) => {
                        (size, is_searching) = (1, true)
                    }
                    Err(fault) => return Err(fault),
                }
            }
            Ok(if is_noticed.load(Ordering::Relaxed) {
                Revisions::Noticed
            } else {
                Revisions::Overlooked
            })
        })
    }
}
