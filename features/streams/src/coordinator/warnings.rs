//! The warnings of a stream, as its log and its status have them.

use crate::limits::WARNINGS_KEPT;
use crate::steps::Doubt;

#[derive(Default)]
pub(super) struct Warnings {
    /// Each text has how often its cause has come up, or 0 if that is not counted.
    latest: Vec<(String, u64)>,
    /// The last round that was counted. A round may be repeated.
    round: u64,
}

impl Warnings {
    pub(super) fn add(&mut self, stream: &str, text: String) {
        self.raise(stream, text, 0);
    }

    /// Adds the doubts of a round about each kind.
    pub(super) fn count<'a>(
        &mut self,
        stream: &str,
        round: u64,
        doubts: impl Iterator<Item = &'a (String, Doubt, u64)>,
    ) {
        if round > self.round {
            self.round = round;
            doubts.for_each(|(kind, doubt, count)| self.raise(stream, doubt.warning(kind), *count));
        }
    }

    pub(super) fn texts(&self) -> Vec<String> {
        self.latest.iter().map(|(text, count)| counted(text, *count)).collect()
    }

    /// A warning is logged when it is new, and whenever its count gains a digit.
    fn raise(&mut self, stream: &str, text: String, count: u64) {
        let known = self.latest.iter_mut().find(|(other, _)| *other == text);
        let before = known.as_ref().map(|(_, count)| *count);
        let total = before.unwrap_or(0) + count;
        if before.is_none_or(|before| before.checked_ilog10() != total.checked_ilog10()) {
            tracing::warn!(target: "mobula::streams", stream, "{}", counted(&text, total));
        }
        match known {
            Some((_, count)) => *count = total,
            None => self.latest.push((text, total)),
        }
        self.latest.drain(..self.latest.len().saturating_sub(WARNINGS_KEPT));
    }
}

/// `python/mobula/_streams/handles.py` knows these endings.
fn counted(text: &str, count: u64) -> String {
    match count {
        0 => text.to_owned(),
        1 => format!("{text} (once)"),
        _ => format!("{text} ({count} times)"),
    }
}
