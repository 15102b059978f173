//! Puts the halves of events together again, in whatever order they arrive.
//!
//! Windows are cut by the index of the events, so that no timing and no batch changes a bit.

use std::collections::VecDeque;
use std::ops::Range;

use super::features::{Features, Giver, Receiver};
use super::halves::{Side, Vector};
use super::model::WINDOW;

#[derive(Default)]
pub struct Joiner {
    /// The events that have not been returned yet.
    events: Range<u64>,
    /// What has arrived of the first of them.
    rows: VecDeque<Row>,
}

#[derive(Clone, Default)]
struct Row {
    giver: Option<Giver>,
    receiver: Option<Receiver>,
    label: bool,
}

impl Joiner {
    pub fn new(events: Range<u64>) -> Self {
        Self { events, rows: VecDeque::new() }
    }

    /// Ignores the vectors of events that have been returned.
    pub fn add(&mut self, vectors: &[Vector]) {
        for vector in vectors {
            let Some(at) = (vector.half / 2).checked_sub(self.events.start) else { continue };
            let at = at as usize;
            if at >= self.rows.len() {
                self.rows.resize(at + 1, Row::default());
            }
            let row = &mut self.rows[at];
            match vector.side {
                Side::Giver(features) => row.giver = Some(features),
                Side::Receiver(features) => row.receiver = Some(features),
            }
            row.label = vector.label;
        }
    }

    /// Takes the features and labels of the next window, once all its events are whole.
    pub fn next_window(&mut self) -> Option<Vec<(Features, bool)>> {
        let length = (self.events.end - self.events.start).min(WINDOW as u64) as usize;
        if length == 0 {
            return None;
        }
        let whole = |at| {
            let row: &Row = self.rows.get(at)?;
            Some((Features { giver: row.giver?, receiver: row.receiver? }, row.label))
        };
        let window = (0..length).map(whole).collect::<Option<_>>()?;
        self.rows.drain(..length);
        self.events.start += length as u64;
        Some(window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vectors(halves: impl Iterator<Item = u64>) -> Vec<Vector> {
        let vector = |half: u64| {
            let side = match half % 2 {
                0 => Side::Giver([half as f64; _]),
                _ => Side::Receiver([half as f64; _]),
            };
            Vector { half, side, label: half / 2 == 33 }
        };
        halves.map(vector).collect()
    }

    #[test]
    fn a_window_comes_once_it_is_whole_and_the_last_one_may_be_short() {
        let mut joiner = Joiner::new(16..34);
        joiner.add(&vectors((0..68).rev().filter(|half| *half != 40)));
        assert_eq!(joiner.next_window(), None);
        joiner.add(&vectors(40..41));
        assert_eq!(joiner.next_window().map(|window| window.len()), Some(WINDOW));
        let last = joiner.next_window().unwrap();
        let seen = last.iter().map(|(it, label)| (it.giver[0], it.receiver[0], *label));
        assert_eq!(Vec::from_iter(seen), [(64.0, 65.0, false), (66.0, 67.0, true)]);
        assert_eq!(joiner.next_window(), None);
    }
}
