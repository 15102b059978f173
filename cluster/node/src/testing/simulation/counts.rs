//! Counts the seeds that have reached each log statement, which shows the paths that a test hardly ever takes.

use std::collections::BTreeMap;

use super::timeline::Reached;

/// The number of seeds and a message for each place in the source.
#[derive(Default)]
pub(super) struct Counts(BTreeMap<String, (u64, String)>);

impl Counts {
    pub(super) fn add(&mut self, reached: &Reached) {
        for (place, message) in reached {
            self.0.entry(place.clone()).or_insert_with(|| (0, message.clone())).0 += 1;
        }
    }

    /// Prints the rarest first.
    #[expect(clippy::print_stderr, reason = "the test has asked for this")]
    pub(super) fn print(self) {
        let mut counts = Vec::from_iter(self.0);
        counts.sort_by_key(|(_, (seeds, _))| *seeds);
        for (place, (seeds, message)) in counts {
            eprintln!("{seeds:6} seeds  {message} ({place})");
        }
    }
}
