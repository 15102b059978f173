//! Brings a node back that was declared dead in error, by restarting its program.
//!
//! The id of an incarnation is part of every reference, lease and name, and only `main` knows how
//! to set up the extensions, services and listeners of a node. A new image in the same process
//! ends all of the old incarnation, even a handler that never yields, and builds all of the new one.

mod process;

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use mobula_decisions::machine::SharedSort;
use mobula_net::split_address;
use tokio::sync::SetOnce;

use self::process::Predecessor;
use crate::{Node, NodeBuilder, Standing};

/// The time from the verdict to the restart, in which jobs remove their files and signals arrive.
pub const REJOIN_DELAY: Duration = Duration::from_millis(250);
/// The most members that a new incarnation joins in addition to its seeds.
pub const REJOIN_SEEDS_MAX: usize = 8;

/// What a node does when it learns that the cluster has declared it dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnFenced {
    /// It stays out of the cluster, and the program continues; see [`Node::fenced`].
    StayOut,
    /// It **restarts the program** in the same process, with the same arguments and environment,
    /// and joins the members that it knew. As in a crash, no destructor runs. This needs Unix.
    ///
    /// The node stays out all the same if the program has ever waited for [`Node::fenced`], if it
    /// is draining or shutting down, or if a newer node uses its key.
    Rejoin,
}

#[derive(Default)]
pub(crate) struct Rejoin {
    /// Whether the program has waited for [`Node::fenced`]. It stays set, because a loop around
    /// `select!` does not wait at every moment.
    pub(crate) is_left_to_program: AtomicBool,
    /// Set when the node is fenced and does not rejoin.
    pub(crate) stays_out: SetOnce<()>,
}

impl NodeBuilder {
    /// Sets what the node does when the cluster has declared it dead, for example after a long pause.
    /// The default is [`OnFenced::StayOut`], and under a launcher [`OnFenced::Rejoin`].
    ///
    /// # Examples
    /// ```
    /// use mobula_node::{Node, OnFenced};
    ///
    /// let builder = Node::builder().key_file("node.key").on_fenced(OnFenced::Rejoin);
    /// ```
    pub fn on_fenced(mut self, on_fenced: OnFenced) -> Self {
        self.on_fenced = Some(on_fenced);
        self
    }

    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn rejoin_by_default(mut self) -> Self {
        self.on_fenced.get_or_insert(OnFenced::Rejoin);
        self
    }

    fn predecessor(&self) -> Option<&'static Predecessor> {
        Predecessor::get().filter(|_| self.on_fenced == Some(OnFenced::Rejoin))
    }

    /// The members that the previous incarnation knew. The first node of a cluster has no other seeds.
    pub(crate) fn inherited_seeds(&self) -> Vec<String> {
        self.predecessor().map_or_default(|it| it.seeds.clone())
    }

    pub(crate) fn boot_min(&self) -> u64 {
        self.predecessor().map_or(0, |it| it.boot.saturating_add(1))
    }

    /// Replaces port 0 by the previous port if that is free, since seeds and invitations name it.
    pub(crate) fn with_inherited_port(&self, address: &str) -> Option<String> {
        let (host, port) = (address.strip_suffix("/tcp/0")?, self.predecessor()?.port);
        TcpListener::bind((host.rsplit('/').next()?, port)).ok()?;
        Some(format!("{host}/tcp/{port}"))
    }
}

impl Node {
    /// How often this process has restarted its program to [rejoin](OnFenced::Rejoin) the cluster.
    #[must_use]
    pub fn rejoins(&self) -> u64 {
        Predecessor::get().map_or(0, |it| it.rejoins)
    }

    /// Starts the task that acts on a verdict. It does not depend on the runtime of the actors.
    pub(crate) fn await_verdict(&self, on_fenced: Option<OnFenced>) {
        let Some(cluster) = self.cluster() else { return };
        let (peers, node) = (cluster.peers.clone(), self.downgrade());
        // The address at which it listens comes after the announced one.
        let direct = self.addresses().into_iter().rfind(|it| !it.contains("/p2p-circuit"));
        let port = direct.and_then(|it| it.split('/').nth(4)?.parse().ok()).unwrap_or(0);
        self.0.system.runtime().spawn_boxed(async move {
            peers.fenced().await;
            if on_fenced == Some(OnFenced::Rejoin) {
                let seeds = node.upgrade().map_or_default(|node| node.next_seeds());
                tokio::time::sleep(REJOIN_DELAY).await;
                let Some(node) = node.upgrade() else { return };
                let rejoins = node.rejoins() + 1;
                let why = node.rejoin(&Predecessor { rejoins, boot: peers.id.boot, port, seeds });
                tracing::warn!(target: "mobula::node", why, "this node does not rejoin by itself");
            }
            if let Some(node) = node.upgrade() {
                // This is the only place that sets it.
                let _ = node.0.lifecycle.rejoin.stays_out.set(());
            }
        });
    }

    /// Returns only if the node stays out, with the reason.
    fn rejoin(&self, this: &Predecessor) -> String {
        if self.0.lifecycle.rejoin.is_left_to_program.load(Ordering::SeqCst) {
            return "its program waits for `Node::fenced`".into();
        }
        if self.is_leaving() || self.is_asked_to_shut_down() {
            return "it is draining or shutting down".into();
        }
        // The two would otherwise replace each other for ever.
        if self.cluster().is_some_and(|cluster| cluster.peers.membership.is_replaced()) {
            return "a newer node uses its key".into();
        }
        tracing::warn!(target: "mobula::node", "restarting this program to rejoin the cluster");
        format!("its program cannot be restarted: {}", this.restart())
    }

    fn next_seeds(&self) -> Vec<String> {
        let (mut members, connected) = (self.members().split_off(1), self.connections());
        members.retain(|it| it.standing != Standing::Gone || connected.contains(&it.node));
        members.retain(|it| !it.is_visitor() && split_address(&it.address).is_ok());
        // Members that are connected but count as dead here are the side of a partition that has won.
        members.shared_sort_by_key(|it| {
            (it.standing != Standing::Gone, !connected.contains(&it.node))
        });
        members.into_iter().take(REJOIN_SEEDS_MAX).map(|it| it.address).collect()
    }
}
