//! What a declared window computes.

use mobula_actors::Wire;
use mobula_node::check::Description;

use crate::batch::Stamp;
use crate::error::Work;
use crate::format::Slot;
use crate::steps::Scope;
use crate::windows::Window;

/// Summarizes events, and makes results of the summary of a window. Summaries are merged in no particular order.
pub(crate) trait Aggregation: Sized + Send + Sync + 'static {
    type In: Wire;
    /// What the results say of their group.
    type Key: Wire;
    /// Its default is the summary of no events.
    type Summary: Default + Wire;
    type Out: Wire;

    /// Whether [`compact`](Self::compact) has anything to do.
    fn needs_compaction(&self) -> bool {
        false
    }

    /// Whether a key and its summaries are sure to come back from their encoding as they were, at any moment.
    fn may_freeze(&self) -> bool {
        false
    }

    /// Adds the types that the program has chosen for the state.
    fn describe(_subject: &str, _program: &mut Description) {}

    /// Returns a copy that keeps its columns in these slots, if it has named columns.
    fn arranged(&self, _slots: &[Slot]) -> Option<Self> {
        None
    }

    fn key_text(&self, event: &Self::In) -> String;

    /// An error of this or of [`summary_of`](Self::summary_of) sets the event aside.
    fn key_of(&self, event: &Self::In) -> Result<Self::Key, String>;

    fn summary_of(&self, event: Self::In, stamp: &Stamp) -> Result<Self::Summary, String>;

    /// Whether the summary of an event shows that a top list has no place for it.
    fn is_unranked(&self, _summary: &Self::Summary) -> bool {
        false
    }

    fn merge(&self, summary: &mut Self::Summary, other: &Self::Summary);

    /// Adds a pane to the summary of a window. The outcome must not depend on whether the pane was compacted.
    fn merge_pane(&self, window: &mut Self::Summary, pane: &Self::Summary) {
        self.merge(window, pane);
    }

    fn results(
        &self,
        key: &Self::Key,
        window: Window<Self::Summary>,
    ) -> Result<Vec<Self::Out>, String>;

    /// Does before a checkpoint what [`merge`](Self::merge) has put off, because another process has the code.
    fn compact<'a>(
        &'a self,
        _summaries: &'a mut [Self::Summary],
        _scope: &'a mut Scope,
    ) -> Work<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Does for a read what a step after the stage does for the results that are sent.
    fn finish_view<'a>(
        &'a self,
        results: Vec<Self::Out>,
        _scope: &'a mut Scope,
    ) -> Work<'a, Vec<Self::Out>> {
        Box::pin(async { Ok(results) })
    }
}
