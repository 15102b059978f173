//! The best results among those of one window.
//!
//! All results of a window have its last millisecond as their time. So a top list is itself a window, of one
//! millisecond, and is revised like any other.

use std::cmp::Ordering;

use mobula_actors::Wire;

use super::aggregation::Aggregation;
use super::shape::Shape;
use super::{Reach, windowing};
use crate::batch::Stamp;
use crate::graph::Graph;
use crate::steps::keyed::KeyOf;
use crate::windows::Window;

/// `S` is what results are compared by.
pub(crate) struct Top<T, S, U> {
    pub(crate) count: usize,
    pub(crate) key_of: KeyOf<T>,
    /// A result without a score is in no list.
    pub(crate) score_of: Box<dyn Fn(&T) -> Result<Option<S>, String> + Send + Sync>,
    /// Takes a rank from 1 on.
    pub(crate) ranked: Box<dyn Fn(usize, T) -> Result<U, String> + Send + Sync>,
}

impl<T: Wire + Clone, S: Wire + Clone + PartialOrd, U: Wire> Top<T, S, U> {
    /// `what` describes the key and the score, as far as they are known.
    pub(crate) fn add_to(self, graph: &mut Graph, kind: &str, what: &str) {
        let last = graph.stages.last().and_then(|stage| stage.declaration());
        if !last.is_some_and(|it| {
            matches!(it.reach, Reach::Window(Shape::Hopping { .. } | Shape::Days(_)))
        }) {
            let mistake = "ranks the results of one window, so it must follow the `aggregate` of windows other than sessions";
            graph.mistakes.push(format!("`top` {mistake}"));
        }
        if self.count == 0 {
            graph.mistakes.push("`top` needs a count of at least 1".into());
        }
        let shape = Shape::Hopping { length: 1, every: 1 };
        graph.add_stage(windowing::stage(
            kind,
            shape,
            &format!("the top {} {what}", self.count),
            self,
        ));
    }
}

impl<T: Wire + Clone, S: Wire + Clone + PartialOrd, U: Wire> Aggregation for Top<T, S, U> {
    type In = T;
    type Key = ();
    /// The best come first.
    type Summary = Vec<(S, T)>;
    type Out = U;

    fn key_text(&self, result: &T) -> String {
        (self.key_of)(result)
    }

    fn key_of(&self, _: &T) -> Result<(), String> {
        Ok(())
    }

    fn summary_of(&self, result: T, _: &Stamp) -> Result<Self::Summary, String> {
        // NaN cannot be compared even with itself.
        let score = (self.score_of)(&result)?.filter(|score| score.partial_cmp(score).is_some());
        Ok(score.map(|score| (score, result)).into_iter().collect())
    }

    fn is_unranked(&self, summary: &Self::Summary) -> bool {
        summary.is_empty()
    }

    fn merge(&self, best: &mut Self::Summary, others: &Self::Summary) {
        for other in others {
            let place = best.partition_point(|it| comes_before(it, other));
            if place < self.count {
                best.truncate(self.count - 1);
                best.insert(place, other.clone());
            }
        }
    }

    fn results(&self, (): &(), window: Window<Self::Summary>) -> Result<Vec<U>, String> {
        (1..).zip(window.value).map(|(rank, (_, result))| (self.ranked)(rank, result)).collect()
    }
}

/// Results with the same score are in the order of their JSON, which does not depend on when they came.
fn comes_before<T: Wire, S: PartialOrd>(first: &(S, T), second: &(S, T)) -> bool {
    match first.0.partial_cmp(&second.0) {
        Some(Ordering::Greater) => true,
        Some(Ordering::Less) => false,
        _ => serde_json::to_vec(&first.1).ok() <= serde_json::to_vec(&second.1).ok(),
    }
}
