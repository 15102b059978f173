//! What the members of the cluster host. The directories of all kinds share one reading of it, so that
//! a kind costs nothing as long as the members stay the same.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use mobula_actors::SpawnBoxed;
use mobula_actors::id::NodeId;
use mobula_decisions::machine::SharedSort;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::VIEW_INTERVAL;
use super::lists::KindList;
use super::view::View;
use crate::{Member, Node, Standing, WeakNode, extension};

/// The latest [`Roster`] of a node.
pub(super) struct Rosters {
    node: WeakNode,
    latest: Mutex<(Option<Instant>, Arc<Roster>)>,
    changes: OnceLock<watch::Receiver<()>>,
}

/// The living members at one time.
#[derive(Default)]
pub(super) struct Roster {
    /// Grows with each change.
    pub(super) number: u64,
    /// Sorted by their ids.
    hosts: Vec<Host>,
    /// Kinds with the same hosts share a view.
    views: Mutex<Vec<Arc<View>>>,
}

struct Host {
    node: NodeId,
    labels: Vec<String>,
    /// `None` until it has arrived.
    list: Option<Arc<KindList>>,
    is_draining: bool,
    lacks_code_right: bool,
    /// Set for this node until it has joined.
    is_joining: bool,
}

impl Rosters {
    /// Returns the rosters of a node. The next roster is read afresh.
    pub(super) fn of(node: &Node) -> Arc<Self> {
        let slot = extension::engine(node).attached::<OnceLock<Arc<Self>>>();
        let rosters = slot.get_or_init(|| {
            let (latest, changes) = Default::default();
            Arc::new(Self { node: node.downgrade(), latest, changes })
        });
        rosters.latest.lock().0 = None;
        rosters.clone()
    }

    /// Returns the roster as it was last read.
    pub(super) fn latest(&self) -> Arc<Roster> {
        self.latest.lock().1.clone()
    }

    /// Returns the number of a roster that is at most [`VIEW_INTERVAL`] old.
    pub(super) fn current_number(&self) -> u64 {
        let (read_at, number) = {
            let latest = self.latest.lock();
            (latest.0, latest.1.number)
        };
        if read_at.is_some_and(|at| at.elapsed() < VIEW_INTERVAL) {
            return number;
        }
        // This can be the last handle of the node, which must not end under the lock.
        let node = self.node();
        let mut latest = self.latest.lock();
        let hosts = node.as_ref().map(|node| latest.1.next_hosts(node, node.members()));
        let hosts = hosts.unwrap_or_default();
        if hosts != latest.1.hosts {
            // Whoever finds a change has it announced, since others only wait for that.
            node.as_ref().and_then(Node::cluster).inspect(|it| it.peers.changed.notify_waiters());
            latest.1 =
                Arc::new(Roster { number: latest.1.number + 1, hosts, views: Mutex::default() });
        }
        latest.0 = Some(Instant::now());
        latest.1.number
    }

    /// Returns the node, unless it has stopped or was declared dead.
    pub(super) fn node(&self) -> Option<Node> {
        let node = self.node.upgrade()?;
        let ended = extension::engine(&node).is_stopping() || node.is_fenced();
        (!ended).then_some(node)
    }

    /// Returns a channel that is told of each new roster, and closes when the node ends.
    pub(super) fn changes(self: &Arc<Self>) -> watch::Receiver<()> {
        let changes = self.changes.get_or_init(|| {
            let (sender, changes) = watch::channel(());
            if let Some(node) = self.node() {
                extension::engine(&node).runtime().spawn_boxed(self.clone().announce(sender));
            }
            changes
        });
        changes.clone()
    }

    async fn announce(self: Arc<Self>, changes: watch::Sender<()>) {
        let peers = self.node().and_then(|node| Some(node.cluster()?.peers.clone()));
        let mut seen = 0;
        loop {
            let changed = peers.as_ref().map(|peers| peers.changed.notified());
            // This gathers changes, and outlasts a roster that was read just before one.
            tokio::time::sleep(VIEW_INTERVAL).await;
            if self.node().is_none() {
                return;
            }
            if std::mem::replace(&mut seen, self.current_number()) != seen {
                changes.send_replace(());
            }
            if let Some(changed) = changed {
                changed.await;
            }
        }
    }
}

impl Roster {
    /// Returns the view of the hosts of a kind, given its label and the hash of that. The hosts of a
    /// code kind need the right to it (CR-2). A host sees no hosts until it has joined, and so serves no key (JN-1).
    pub(super) fn view(&self, label: &String, hash: u64, is_code: bool) -> Arc<View> {
        let is_host = |host: &&Host| {
            let is_listed = host.list.as_ref().is_some_and(|list| list.contains(hash));
            (is_listed || host.labels.contains(label)) && !(is_code && host.lacks_code_right)
        };
        let all = self.hosts.iter().filter(is_host);
        if all.clone().any(|host| host.is_joining) {
            return Arc::default();
        }
        let hosts: Vec<_> = all.clone().map(|host| host.node).collect();
        let mut views = self.views.lock();
        views.iter().find(|view| view.hosts == hosts).cloned().unwrap_or_else(|| {
            let staying = all.filter(|host| !host.is_draining).map(|host| host.node).collect();
            let view = Arc::new(View::new(hosts, staying));
            views.push(view.clone());
            view
        })
    }

    /// Gossip hides the labels of a suspected member, which remains a host with all its state until it
    /// is declared dead.
    fn next_hosts(&self, node: &Node, mut members: Vec<Member>) -> Vec<Host> {
        members.retain(|member| member.standing != Standing::Gone);
        members.shared_sort_by_key(|member| member.node);
        let is_joining = node.cluster().is_some_and(|it| !it.peers.membership.has_joined());
        let host = |member: Member| {
            let before = self.hosts.binary_search_by_key(&member.node, |host| host.node);
            let before = before.ok().and_then(|at| self.hosts.get(at));
            let list = node.cluster().and_then(|cluster| cluster.lists.of(&member));
            Host {
                node: member.node,
                list: list.filter(|list| list.has_arrived()),
                is_draining: member.draining || before.is_some_and(|host| host.is_draining),
                lacks_code_right: extension::code_right(node, member.node) == Some(false),
                is_joining: is_joining && node.id() == Some(member.node),
                labels: match before {
                    Some(host) if member.labels.is_empty() => host.labels.clone(),
                    _ => member.labels,
                },
            }
        };
        members.into_iter().map(host).collect()
    }
}

impl PartialEq for Host {
    fn eq(&self, other: &Self) -> bool {
        // The labels name the list.
        let state = |it: &Self| {
            (it.node, it.list.is_some(), it.is_draining, it.lacks_code_right, it.is_joining)
        };
        state(self) == state(other) && self.labels == other.labels
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_suspected_host_keeps_its_shards_until_it_is_dead() {
        let node = Node::builder().label("cart").start().await.unwrap();
        let rosters = Rosters::of(&node);
        rosters.current_number();
        let before = rosters.latest();
        let unlabelled = Member { labels: Vec::new(), ..node.members().remove(0) };
        let staying = |standing| {
            let hosts = before.next_hosts(&node, vec![Member { standing, ..unlabelled.clone() }]);
            Roster { hosts, ..Roster::default() }.view(&"cart".into(), 0, false).staying.clone()
        };
        assert_eq!(staying(Standing::Suspect), [unlabelled.node]);
        assert_eq!(staying(Standing::Gone), []);
    }
}
