//! Which side of a join each source feeds.

use std::collections::{BTreeMap, BTreeSet};

use crate::graph::{Graph, Layout, SourceSpec};

/// The names of the sources of the first and of the other side of each join, by its kind.
pub(crate) type Sides = BTreeMap<String, [BTreeSet<String>; 2]>;

impl Graph {
    pub(crate) fn sides(&self) -> Sides {
        let names = |feeds: &dyn Fn(Option<usize>) -> bool| {
            let sources = self.sources.iter().filter(|source| feeds(join_of(source)));
            sources.map(|source| source.input.name()).collect()
        };
        let sides = |join: usize| {
            let sides = [names(&|it| it < Some(join)), names(&|it| it == Some(join))];
            (self.stages[join].kind().to_owned(), sides)
        };
        self.sources.iter().filter_map(join_of).map(sides).collect()
    }

    /// Returns the kind of each join whose state has events of a source on a side that this no longer feeds, with
    /// the name of that source.
    pub(crate) fn moved_sources(&self, former: &Sides) -> Vec<(String, String)> {
        let moved = |(kind, present): (String, [BTreeSet<String>; 2])| {
            let former = former.get(&kind)?;
            let has_moved = |name: &String| {
                let mut own = (0..2).filter(|side| former[*side].contains(name)).peekable();
                own.peek().is_some() && own.all(|side| !present[side].contains(name))
            };
            Some((kind, self.source_names().into_iter().find(has_moved)?))
        };
        self.sides().into_iter().filter_map(moved).collect()
    }

    /// Keeps the dead letters of each side out of the others, and warns of a file that lacks `time`.
    pub(super) fn meet_sides(&mut self, kind: &str) {
        let all: Vec<_> = self.sources.iter().map(|it| (join_of(it), it.input.name())).collect();
        for (source, (side, own)) in self.sources.iter_mut().zip(&all) {
            // If two sides read the same letters, nothing says which side has set such a letter aside again.
            let is_shared = |name: &String| name != own && all.contains(&(*side, name.clone()));
            let foreign = all.iter().filter(|(other, name)| other != side && !is_shared(name));
            source.input.leave_out(foreign.map(|(_, name)| name.clone()).collect());
        }
        let is_timed = |it: &&SourceSpec| it.timing.is_timed || it.layout == Layout::Archive;
        let (timed, untimed): (Vec<_>, Vec<_>) = self.sources.iter().partition(is_timed);
        let mut names = untimed.iter().map(|source| source.input.name());
        if let Some(name) = names.find(|name| name.starts_with("file:") && !timed.is_empty()) {
            self.warnings.push(format!(
                "{name} has no `time`, so its events have the moment of reading, and may find no partner in {kind}: state their time"
            ));
        }
    }
}

/// Returns the number of the join whose other side a source feeds.
fn join_of(source: &SourceSpec) -> Option<usize> {
    source.side.as_ref().map(|side| side.stage)
}
