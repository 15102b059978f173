//! Notices a revision that does not get to where its earlier result has gone, and so replaces nothing there.
//!
//! A step cannot take that result back, because it no longer has it. It remembers only where the latest results
//! of windows have gone: through a filter, or to a key. Declared stages need none of this, since they retract.
//!
//! - **PW-1** A dropped revision is reported, unless its earlier result is known to have been dropped too.

use std::collections::HashMap;
use std::ops::Range;

use smallvec::SmallVec;

use super::{Doubt, Scope, Step};
use crate::batch::{Batch, hash};
use crate::error::Work;
use crate::limits::FOLLOWED_RESULTS_MAX;
use crate::time::Millis;
use crate::windows::Origin;

/// A step that may drop events, after the stage of this kind.
pub(crate) struct Sieve {
    pub(crate) step: Box<dyn Step>,
    pub(crate) kind: String,
    /// Tells it from the other such steps of its stream.
    pub(crate) number: usize,
}

/// Where the results on one thread have gone.
pub(crate) struct Passages {
    /// The span and the destination of each, by the place that it has passed and its [`Origin::source`].
    by_source: HashMap<(u64, u64), SmallVec<(Range<Millis>, u64), 1>>,
    count: usize,
    /// Results of windows that begin before this time may be missing.
    pub(crate) known_from: Millis,
}

impl Step for Sieve {
    fn run<'a>(&'a self, mut batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        Box::pin(async {
            let mut results = results_in(&mut batch, None);
            batch = self.step.run(batch, scope).await?;
            if !results.is_empty() {
                results.extend(results_in(&mut batch, Some(0)));
                let count = scope.passages.follow(self.number as u64, results);
                scope.doubt(&self.kind, Doubt::DroppedRevision, count);
            }
            Ok(batch)
        })
    }
}

impl Passages {
    /// Takes the watermark at which the thread begins.
    pub(crate) fn new(known_from: Millis) -> Self {
        Self { by_source: HashMap::new(), count: 0, known_from }
    }

    /// Notes the [`hash`] of the key for each result that goes to a stage, and returns how many revisions go
    /// astray.
    pub(crate) fn follow_to_keys(
        &mut self,
        kind: &str,
        results: Vec<(Origin, Option<u64>)>,
    ) -> u64 {
        self.follow(hash(kind.bytes()), results)
    }

    /// Notes where results go from a place, and returns how many revisions miss a destination of theirs.
    fn follow(&mut self, place: u64, mut results: Vec<(Origin, Option<u64>)>) -> u64 {
        let window = |(origin, _): &(Origin, _)| (origin.source, origin.call, origin.start);
        results.sort_unstable_by_key(|result| (window(result), result.1));
        results.dedup_by_key(|result| (window(result), result.1));
        let windows = results.chunk_by(|a, b| window(a) == window(b));
        let missed = windows.filter(|events| self.misses(place, events)).count();
        if self.count > FOLLOWED_RESULTS_MAX {
            self.drop_older_half();
        }
        missed as u64
    }

    /// Takes the events of one result, sorted by their destinations.
    fn misses(&mut self, place: u64, events: &[(Origin, Option<u64>)]) -> bool {
        let Origin { source, start, end, revision, .. } = events[0].0;
        let mut passages = self.by_source.remove(&(place, source)).unwrap_or_default();
        let (before, is_dropped) = (passages.len(), events.iter().all(|it| it.1.is_none()));
        let mut misses = revision > 0 && is_dropped && start < self.known_from;
        if revision > 0 {
            passages.retain(|(span, to)| {
                let is_replaced = span.start < end && start < span.end;
                misses |=
                    is_replaced && events.binary_search_by_key(&Some(*to), |it| it.1).is_err();
                !is_replaced
            });
        }
        passages.extend(events.iter().filter_map(|(_, to)| Some((start..end, (*to)?))));
        self.count = self.count - before + passages.len();
        if !passages.is_empty() {
            self.by_source.insert((place, source), passages);
        }
        misses
    }

    fn drop_older_half(&mut self) {
        let mut ends: Vec<_> =
            self.by_source.values().flatten().map(|(span, _)| span.end).collect();
        let middle = *ends.select_nth_unstable(self.count / 2).1;
        self.by_source.retain(|_, passages| {
            passages.retain(|(span, _)| span.end > middle);
            !passages.is_empty()
        });
        self.count = ends.iter().filter(|end| **end > middle).count();
        self.known_from = self.known_from.max(middle);
    }
}

/// Returns the windows from whose results events follow, each with this destination.
fn results_in(batch: &mut Batch, to: Option<u64>) -> Vec<(Origin, Option<u64>)> {
    let mut results = Vec::new();
    batch.review(&mut |stamp| {
        results.extend(stamp.origin().filter(|it| !it.is_declared()).map(|origin| (origin, to)));
        true
    });
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PW-1.
    #[test]
    fn a_dropped_revision_is_reported_if_it_is_unknown_where_its_earlier_result_went() {
        let result = |start, revision, to| {
            let call = u64::from(revision);
            (Origin { source: start as u64, start, end: start + 1, revision, call }, to)
        };
        let (mut passages, last) = (Passages::new(5), 10 + FOLLOWED_RESULTS_MAX as Millis);
        assert_eq!(passages.follow(0, vec![result(4, 1, None), result(5, 1, None)]), 1);
        assert_eq!(passages.follow(0, (10..=last).map(|it| result(it, 0, Some(0))).collect()), 0);
        assert_eq!(passages.count, FOLLOWED_RESULTS_MAX / 2);
        let revisions = [10, last, last + 1].map(|start| result(start, 1, None));
        assert_eq!(revisions.map(|it| passages.follow(0, vec![it])), [1, 1, 0]);
    }
}
