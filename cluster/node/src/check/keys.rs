//! What the types alone do not say about keyed actors: what their keys have stored, and whether a kind is renamed.

use std::collections::BTreeSet;
use std::time::Instant;

use mobula_actors::Engine;

use super::comparison::{FINDINGS_MAX, Samples};
use super::{Description, Effect, Finding, Outline, Part};

/// The size of the stand-ins that a node sends for one type.
const STAND_INS_BYTES_MAX: usize = 64 << 10;
/// What the subjects of stand-ins begin with, and the type that reads them.
const OLDER: [(&str, Part); 2] =
    [("older checkpoints of ", Part::Stored), ("older reminders of ", Part::Messages)];
/// What the name of a fact about the arguments of a subscriber begins with.
const ARGUMENTS: &str = "arguments of the subscriber ";

impl Description {
    /// Adds the forms in which earlier versions have stored the checkpoints and the reminders of
    /// [`actors`](Self::actors). Their data stays on this node, since the check needs only the right `members`.
    #[doc(hidden)]
    pub fn stored_values(&mut self, subject: &str, values: [&mut dyn Iterator<Item = Vec<u8>>; 2]) {
        let Some(deadline) = self.searches_until else { return };
        for ((prefix, part), values) in OLDER.into_iter().zip(values) {
            let Some(own) = self.types.get(&(subject.to_owned(), part)) else { continue };
            // An empty value stands for all that cannot be shown.
            let (mut shown, mut bytes) = (BTreeSet::new(), 0);
            let mut in_time = values.take_while(|_| Instant::now() < deadline);
            for stand_in in own.analysis.stand_ins(&self.engine, &mut in_time) {
                bytes += stand_in.as_ref().map_or(0, Vec::len);
                shown.insert(stand_in.filter(|_| bytes <= STAND_INS_BYTES_MAX).unwrap_or_default());
            }
            shown.extend((Instant::now() >= deadline).then(Vec::new));
            // A program ignores the arguments of a subject that it lacks.
            self.older.extend((!shown.is_empty()).then(|| Samples {
                subject: [prefix, subject].concat(),
                part: Part::Arguments,
                protocol: String::new(),
                values: Vec::from_iter(shown),
                answers: Vec::new(),
            }));
        }
    }

    /// Returns the end of the search for [stored values](Self::stored_values). Only a running node that
    /// describes itself to a new program has one.
    #[doc(hidden)]
    #[must_use]
    pub fn search_deadline(&self) -> Option<Instant> {
        self.searches_until
    }

    /// Returns the engine of this process. In a new program, extensions can share values through it.
    #[doc(hidden)]
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    pub(super) fn state_arguments(&mut self, subject: &str, variants: &[(&str, &[&str])]) {
        for (variant, names) in variants {
            self.state(&format!("{ARGUMENTS}{variant} of {subject}"), &names.join(", "));
        }
    }

    /// Says what this program would do to the keys of the running programs.
    pub(crate) fn findings_about_keys(&self, running: &[Outline]) -> Vec<Finding> {
        let older = running.iter().flat_map(|it| &it.types).filter_map(|it| self.read_older(it));
        let facts = running.iter().flat_map(|it| &it.facts);
        let arguments = facts.filter_map(|(name, theirs)| self.changed_arguments(name, theirs));
        older.flatten().chain(arguments).chain(self.renamed_kinds(running)).collect()
    }

    fn read_older(&self, theirs: &Samples) -> Option<Vec<Finding>> {
        let own = OLDER.iter().find_map(|(prefix, part)| {
            self.types.get(&(theirs.subject.strip_prefix(prefix)?.to_owned(), *part))
        })?;
        let read = |value: &Vec<u8>| {
            if value.is_empty() {
                return Some(Finding::new(
                    Effect::Unchecked,
                    &theirs.subject,
                    "some cannot be compared: keep the aliases and defaults that they need, or call those keys first",
                ));
            }
            let why = own.analysis.why_refused(&self.engine, value)?;
            let text = format!(
                "the new program would refuse what an earlier version has stored for a key: {why}"
            );
            Some(Finding::new(Effect::Refused, &theirs.subject, text))
        };
        Some(
            BTreeSet::from_iter(theirs.values.iter().filter_map(read))
                .into_iter()
                .take(FINDINGS_MAX)
                .collect(),
        )
    }

    fn changed_arguments(&self, name: &str, theirs: &str) -> Option<Finding> {
        let own = self.fact(name).filter(|own| name.starts_with(ARGUMENTS) && *own != theirs)?;
        let text = format!(
            "({theirs}) become ({own}), but messages between nodes and reminders of release 0.5.0 are matched by position"
        );
        Some(Finding::new(Effect::Changed, name, text))
    }

    /// A program that shares no kind with a node is another one, unless it has that node's types under a new name.
    fn renamed_kinds(&self, running: &[Outline]) -> Vec<Finding> {
        let own = self.outline();
        let is_running =
            |subject: &str| running.iter().flat_map(|it| &it.types).any(|it| it.subject == subject);
        let added = Vec::from_iter(own.kinds().filter(|(_, state)| !is_running(&state.subject)));
        let left = running.iter().filter(|it| !self.is_related(it)).flat_map(Outline::kinds);
        let finding = |(messages, state): (&Samples, &Samples)| {
            let twin = added
                .iter()
                .find(|it| it.0.values == messages.values && it.1.values == state.values);
            let effect = if twin.is_some() { Effect::Lost } else { Effect::Unchecked };
            let new = &twin.or_else(|| added.first())?.1.subject;
            let text = format!(
                "the new program has {new} instead, so all keys are lost if it replaces their hosts"
            );
            Some(Finding::new(effect, state.title(), text))
        };
        left.filter_map(finding).collect()
    }
}

impl Outline {
    /// Returns the messages and the state of each of the program's own kinds that keep a state for their keys.
    fn kinds(&self) -> impl Iterator<Item = (&Samples, &Samples)> {
        let states = self
            .types
            .iter()
            .filter(|it| it.part == Part::Stored && !it.subject.contains(" mobula."));
        states.filter_map(|state| {
            Some((
                self.types
                    .iter()
                    .find(|it| it.part == Part::Messages && it.subject == state.subject)?,
                state,
            ))
        })
    }
}
