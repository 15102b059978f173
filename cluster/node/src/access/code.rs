//! What needs the right `code`.
//!
//! Unpickling runs code of the pickle's author, and pickles travel in both directions: as tasks, as
//! results and as states. A member without the right therefore takes no part on either side.
//!
//! Invariants:
//! - **CR-1** A message of a [code protocol](is_code_protocol) passes only between members that have the right.
//! - **CR-2** Only such a member starts, hosts or adopts an actor of a [code kind](is_code_kind), or stores
//!   a tree that has one. What another member offers in its record is ignored.

use mobula_actors::Why;
use mobula_actors::id::NodeId;
use mobula_actors::wire::is_built_in;
use mobula_net::Rights;

use super::requests::{Guard, rows_of};

const PREFIX: &str = "mobula.code.";
/// The entities that hold LangGraph's checkpoints. Journals store this name, so it cannot get the prefix.
const MAP_KIND: &str = "mobula.map";

/// Python actors share their protocol with the tasks of Rust programs, so only their kind tells them apart.
pub(crate) const LEASE_PROTOCOL: &str = "mobula.tasks.lease/1";

/// Whether the messages or the answers of a protocol carry code, or drive a process that runs it.
pub(crate) fn is_code_protocol(name: &str) -> bool {
    is_built_in(name) && matches!(rows_of(name), [(_, Guard::Code, _)])
}

/// Whether actors of a kind run code that their starter has sent.
pub(crate) fn is_code_kind(kind: &str) -> bool {
    kind == Rights::CODE || kind == MAP_KIND || kind.starts_with(PREFIX)
}

/// The answer to a sender without the right.
pub(crate) fn sender_denied() -> Why {
    let text = "this node may not send code: admit it with the right `start` and `--kinds code`";
    Why::Denied(text.into())
}

/// The reason why nothing is sent to, or started on, a member without the right.
pub(crate) fn receiver_denied(node: NodeId) -> String {
    format!(
        "node {node} may not send code, so it is not given any: \
         admit it with the right `start` and `--kinds code`"
    )
}
