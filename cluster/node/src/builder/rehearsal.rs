//! Runs a program for `mobula check`, which wants to know its types and its trees.
//!
//! Invariant **RH-1**: a program that rehearses changes nothing through its node. That has no connection,
//! starts no extension and no actor, and ends the process at the first thing that it cannot pretend to do.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use mobula_actors::Engine;
use mobula_actors::wire::why_unreadable;
use mobula_supervision::{SuperviseError, SupervisorSpec};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::NodeBuilder;
use crate::Node;
use crate::check::{Description, Direction, Effect, Finding, Outline, Rehearsal};
use crate::error::NodeError;
use crate::topics::types::{Analyse, ON_OPEN};
use crate::trees::stored_spec::StoredSpec;

/// How long a program may go on without declaring another tree.
const QUIET_MAX: Duration = Duration::from_secs(2);

static REHEARSING: OnceLock<(PathBuf, Mutex<Rehearsal>)> = OnceLock::new();
/// The types of this program so far, and the types of the running nodes.
static TYPES: OnceLock<(Mutex<Description>, Vec<Outline>)> = OnceLock::new();

impl NodeBuilder {
    /// Under `mobula check`, compares this node with the running nodes, and returns a node that does
    /// nothing.
    pub(super) async fn unless_rehearsing(self) -> Result<Self, NodeError> {
        let Some(directory) = std::env::var_os(Rehearsal::VARIABLE).map(PathBuf::from) else {
            return Ok(self);
        };
        let question = std::fs::read(directory.join(Rehearsal::QUESTION))?;
        let running: Vec<Outline> = postcard::from_bytes(&question)
            .map_err(why_unreadable)
            .map_err(std::io::Error::other)?;
        let mut own = Description::of_kinds(&Engine::new(0, Handle::current()), self.kinds.iter());
        self.extensions.describe(&mut own);
        let mut rehearsal = Rehearsal { outline: own.outline(), ..Rehearsal::default() };
        rehearsal.findings = own.findings_about_keys(&running);
        for outline in &running {
            rehearsal.findings.extend(own.read(outline, Direction::OldToNew));
            rehearsal.findings.extend(self.extensions.findings(&own.facts_of(outline)).await);
        }
        if REHEARSING.set((directory, Mutex::new(rehearsal))).is_ok() {
            TYPES.get_or_init(|| (Mutex::new(own), running));
            ON_OPEN.get_or_init(|| open_topic);
            report(|_| ());
            std::thread::Builder::new().spawn(end_when_quiet)?;
        }
        Ok(Self::default())
    }
}

impl Node {
    /// Under `mobula check`, records a tree instead of starting it.
    pub(crate) fn rehearse_tree(&self, spec: &SupervisorSpec) -> Result<(), SuperviseError> {
        let (Some(_), Some(cluster)) = (REHEARSING.get(), self.cluster()) else { return Ok(()) };
        let Some(name) = spec.name().filter(|_| spec.is_on_cluster()) else {
            end_before("a tree that is not on the cluster")
        };
        let stored = StoredSpec::of(&cluster.trees, spec).map_err(SuperviseError::Bound)?;
        report(|rehearsal| rehearsal.trees.push((name.to_owned(), stored.encode().into())));
        Err(SuperviseError::Exists { name: name.to_owned(), node: cluster.peers.id })
    }
}

/// Compares the type of a topic as well.
fn open_topic(name: &str, analyse: Analyse) {
    let Some((own, running)) = TYPES.get() else { return };
    let mut own = own.lock();
    own.topic(name, analyse);
    let findings = running.iter().flat_map(|outline| own.read(outline, Direction::OldToNew));
    let (findings, outline) = (Vec::from_iter(findings), own.outline());
    report(|rehearsal| {
        rehearsal.outline = outline;
        rehearsal.findings.retain(|known| !findings.contains(known));
        rehearsal.findings.extend(findings);
    });
}

/// Under `mobula check`, ends the process, since the program wants to start an actor.
pub(crate) fn end_before_actor() {
    if REHEARSING.get().is_some() {
        end_before("an actor");
    }
}

/// Under `mobula check`, ends the process, since the program has nothing more to declare.
pub(crate) fn end() {
    if REHEARSING.get().is_some() {
        std::process::exit(0);
    }
}

fn end_before(what: &str) -> ! {
    let text = format!(
        "the check ends where the program starts {what}, and sees no tree that comes later"
    );
    report(|rehearsal| rehearsal.findings.push(Finding::new(Effect::Unchecked, "trees", text)));
    std::process::exit(0)
}

fn end_when_quiet() {
    let mut seen = None;
    while let Some((_, rehearsal)) = REHEARSING.get() {
        let trees = rehearsal.lock().trees.len();
        if seen.replace(trees) == Some(trees) {
            let _no_report_is_cut_short = rehearsal.lock();
            std::process::exit(0);
        }
        std::thread::sleep(QUIET_MAX);
    }
}

/// Changes the answer and writes it, since the program may end at any time.
fn report(change: impl FnOnce(&mut Rehearsal)) {
    let Some((directory, rehearsal)) = REHEARSING.get() else { return };
    let mut rehearsal = rehearsal.lock();
    change(&mut rehearsal);
    let bytes = postcard::to_vec(&*rehearsal).map_err(std::io::Error::other);
    if let Err(error) =
        bytes.and_then(|bytes| std::fs::write(directory.join(Rehearsal::ANSWER), bytes))
    {
        tracing::error!(target: "mobula::node", %error, "the result of the check cannot be written");
    }
}
