//! The types with which Rust code has opened topics, for `mobula check`.

use std::sync::{Arc, OnceLock};

use mobula_actors::Engine;
use mobula_actors::wire::Analysis;

use super::hub::Topics;
use super::relay::Relay;

/// The number of topics that are compared on a node. A program can have one for each room or user.
const COMPARED_MAX: usize = 64;

/// Returns the analysis of one type.
pub(crate) type Analyse = fn(&Engine) -> Arc<Analysis>;

/// Is told of each topic that gets a type. It is set in a program that `mobula check` runs.
pub(crate) static ON_OPEN: OnceLock<fn(&str, Analyse)> = OnceLock::new();

impl Relay {
    /// Records the type of the messages, unless the topic has one.
    pub(super) fn note_type(&self, analyse: Analyse) {
        if let (Ok(()), Some(on_open)) = (self.message_type.set(analyse), ON_OPEN.get()) {
            on_open(self.name(), analyse);
        }
    }
}

impl Topics {
    /// Returns the first topics that have a type, in the order of their names.
    pub(crate) fn types(&self) -> Vec<(String, Analyse)> {
        let typed =
            |relay: &Arc<Relay>| Some((relay.name().to_owned(), *relay.message_type.get()?));
        let mut types = Vec::from_iter(self.relays.lock().values().filter_map(typed));
        types.sort_by(|one, other| one.0.cmp(&other.0));
        types.truncate(COMPARED_MAX);
        types
    }
}
