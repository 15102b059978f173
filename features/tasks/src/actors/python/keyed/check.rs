//! Shows `mobula check` whether a program can serve the keys of Python classes.

use mobula_actors::{ActorRef, Kind, protocol};
use mobula_node::check::Description;
use serde::{Deserialize, Serialize};

use super::InMemory;
use crate::protocol::{Assignment, JobMsg};

/// The part of [`super::KeyMsg`] that hosts of the previous release describe.
#[derive(Debug, Serialize, Deserialize)]
enum SharedKeyMsg {
    Call(ActorRef<JobMsg>, Assignment),
    Busy,
    Expire,
}
protocol!(SharedKeyMsg = "mobula.code.key/1");

/// Describes a host of keys.
pub(crate) fn describe(program: &mut Description, has_journal: bool, has_switched: bool) {
    // Two programs that share no subject are not compared.
    program.messages::<SharedKeyMsg>(&format!("keyed {}", InMemory::NAME));
    // A program fails the check if it lacks a stored type. So a running node has this type after a switch,
    // and a new program has it if it can serve those keys.
    let is_running = program.search_deadline().is_some();
    if has_switched || (has_journal && !is_running) {
        program.stored::<()>("keyed Python classes in the journal");
    }
}
