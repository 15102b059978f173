//! What `mobula check` compares before a deploy, and what it finds.
//!
//! Each running node, and the new program, has a [`Description`] of its types. Both sides read made-up
//! values of the other's types, so the check has no rules of its own: it sees what the nodes would do.
//! [Extensions](crate::Extension::describe) add their types, and findings of their own.

mod comparison;
mod keys;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use mobula_actors::spawner::{Analyses, Hosted};
use mobula_actors::wire::{Analysis, Wire};
use mobula_actors::{Engine, Kind, Protocol};
use serde::{Deserialize, Serialize};

use self::comparison::Samples;
#[doc(hidden)]
pub use self::comparison::{Direction, Outline, Rehearsal};
use crate::topics::types::Analyse;

/// What the subject of a topic begins with.
const TOPIC: &str = "topic ";

/// The types that one version of a program sends and stores, and facts that its extensions state.
///
/// # Examples
/// ```
/// # use mobula_node::check::{Description, Effect, Finding};
/// # struct Prices { currency: String }
/// impl Prices {
///     // In `impl Extension for Prices`:
///     fn describe(&self, program: &mut Description) {
///         program.stored::<Vec<(String, u64)>>("the price list");
///         program.state("shop.currency", &self.currency);
///     }
///
///     async fn findings(&self, running: &Description) -> Vec<Finding> {
///         let other = running.fact("shop.currency").filter(|currency| *currency != self.currency);
///         let lost = |currency| Finding::new(Effect::Lost, "the price list", format!("it is in {currency}"));
///         other.map(lost).into_iter().collect()
///     }
/// }
/// ```
#[derive(Debug)]
pub struct Description {
    engine: Engine,
    /// By their subjects and parts.
    types: BTreeMap<(String, Part), Described>,
    facts: BTreeMap<String, String>,
    /// Stand-ins for what earlier versions have stored.
    older: Vec<Samples>,
    /// The end of the search for the stand-ins, if they are wanted.
    pub(crate) searches_until: Option<Instant>,
}

/// One thing that a deploy would do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// How serious it is.
    pub effect: Effect,
    /// What it concerns, such as `messages of shop.cart` or `tree shop`.
    pub subject: String,
    /// What would happen.
    pub text: String,
}

/// The kind of a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Effect {
    /// Data would be lost.
    Lost,
    /// A node would refuse a value.
    Refused,
    /// Something would change as the program says.
    Changed,
    /// Something could not be compared.
    Unchecked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Part {
    Messages,
    Arguments,
    Checkpoints,
    /// Data that only the nodes with this type keep.
    Stored,
}

#[derive(Debug)]
struct Described {
    /// Empty for other values than messages.
    protocol: &'static str,
    analysis: Arc<Analysis>,
    /// They are messages, whose variants are the methods of an actor.
    has_methods: bool,
}

impl Description {
    /// Adds the messages that `subject` receives, with their answers.
    pub fn messages<M: Protocol>(&mut self, subject: &str) {
        let analysis = mobula_actors::wire::Schema::of::<M>().analysis(&self.engine);
        self.add_messages(subject, M::NAME, analysis, M::HAS_METHODS);
    }

    /// Adds a type whose values are stored with names, and are lost when no node has `subject` any more.
    pub fn stored<T: Wire>(&mut self, subject: &str) {
        self.add(subject, Part::Stored, Analysis::of::<T>(&self.engine));
    }

    /// Adds the messages and the state of actors that an extension runs and keeps, as keyed actors are.
    pub fn actors<A: Kind>(&mut self, subject: &str) {
        self.messages::<A::Msg>(subject);
        self.state_arguments(subject, A::Msg::TUPLE_ARGUMENTS);
        if let Some(state) = Analysis::of_state::<A>(&self.engine) {
            self.add(subject, Part::Stored, state);
        }
    }

    /// States a fact for the [findings](crate::Extension::findings) of a later version. Every member with
    /// the right `members` can read it.
    pub fn state(&mut self, name: &str, value: &str) {
        self.facts.insert(name.to_owned(), value.to_owned());
    }

    /// Returns a fact that this version has stated.
    #[must_use]
    pub fn fact(&self, name: &str) -> Option<&str> {
        self.facts.get(name).map(String::as_str)
    }

    pub(crate) fn of_kinds<'a>(engine: &Engine, kinds: impl Iterator<Item = &'a Hosted>) -> Self {
        let mut all = Self::with_facts(engine, BTreeMap::new());
        // Mobula's own kinds follow its own rules for upgrades.
        for hosted in kinds.filter(|hosted| !hosted.kind.starts_with("mobula.")) {
            let Analyses { messages, has_methods, arguments, named_arguments, state } =
                hosted.analyses(engine);
            all.add_messages(hosted.kind, hosted.protocol, messages, has_methods);
            all.add(hosted.kind, Part::Arguments, arguments);
            if let Some(arguments) = named_arguments {
                all.add(&new_of(hosted.kind), Part::Arguments, arguments);
            }
            state.into_iter().for_each(|state| all.add(hosted.kind, Part::Checkpoints, state));
        }
        all
    }

    /// Adds the messages of a topic.
    pub(crate) fn topic(&mut self, name: &str, analyse: Analyse) {
        self.add(&format!("{TOPIC}{name}"), Part::Messages, analyse(&self.engine));
    }

    fn with_facts(engine: &Engine, facts: BTreeMap<String, String>) -> Self {
        Self {
            engine: engine.clone(),
            types: BTreeMap::new(),
            facts,
            older: Vec::new(),
            searches_until: None,
        }
    }

    fn add(&mut self, subject: &str, part: Part, analysis: Arc<Analysis>) {
        let described = Described { protocol: "", analysis, has_methods: false };
        self.types.insert((subject.to_owned(), part), described);
    }

    fn add_messages(
        &mut self,
        subject: &str,
        protocol: &'static str,
        analysis: Arc<Analysis>,
        has_methods: bool,
    ) {
        let described = Described { protocol, analysis, has_methods };
        self.types.insert((subject.to_owned(), Part::Messages), described);
    }
}

/// The subject for the arguments of a kind with their names. The kind itself has them as a tuple.
fn new_of(kind: &str) -> String {
    format!("`new` of {kind}")
}

impl Finding {
    /// Creates a finding.
    #[must_use]
    pub fn new(effect: Effect, subject: impl Into<String>, text: impl Into<String>) -> Self {
        Self { effect, subject: subject.into(), text: text.into() }
    }

    /// Whether something would be refused or lost, so that `mobula check` fails.
    #[must_use]
    pub fn is_harmful(&self) -> bool {
        matches!(self.effect, Effect::Lost | Effect::Refused)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = match self.effect {
            Effect::Lost => "lost",
            Effect::Refused => "refused",
            Effect::Changed => "changed",
            Effect::Unchecked => "unchecked",
        };
        write!(f, "{effect}: {}: {}", self.subject, self.text)
    }
}
