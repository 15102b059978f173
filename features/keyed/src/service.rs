//! The service that hosts a kind of keyed actors on a node.

use std::any::type_name;
use std::fmt;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::{ActorRef, Fault, Kind, OnPartition};
use mobula_net::Verb;
use mobula_node::check::{Description, Finding};
use mobula_node::keys::{offer, time_for_pipes};
use mobula_node::{
    Extension, NoNode, Node, NodeBuilder, StatusTable, StatusValue, WeakNode, extension,
};
use serde::{Deserialize, Serialize};

use crate::check;
use crate::journal::{KIND_PREFIX, Switch, hosts_label};
use crate::limits::{IDLE_DEFAULT, VIEW_INTERVAL};
use crate::majority::{Majority, NO_MAJORITY};
use crate::options::KeyedOptions;
use crate::protocol::KeyedMsg;
use crate::replica::Progress;
use crate::runner::Runner;
use crate::sharding::{self, Activations, Directory, Shard};
use crate::shards::{Replicas, Shards};

/// Adds keyed actors to a [`NodeBuilder`].
pub trait KeyedBuilder: Sized {
    /// Runs a share of the keys of the kind `A` on this node. An actor gets its key as its
    /// argument, and sleeps after two minutes without a message.
    ///
    /// The node fails to start if `#[mobula::actor]` cannot save the fields of `A`, unless it has `no_checkpoints`.
    #[must_use]
    fn host_keyed<A: Kind<Args: Key>>(self) -> Self {
        self.host_keyed_with_idle::<A>(IDLE_DEFAULT)
    }

    /// Like [`host_keyed`](Self::host_keyed), but an actor sleeps after `idle` without a message.
    #[must_use]
    fn host_keyed_with_idle<A: Kind<Args: Key>>(self, idle: Duration) -> Self;

    /// Like [`host_keyed`](Self::host_keyed), with [options](KeyedOptions) such as an expiry.
    fn host_keyed_with<A: Kind<Args: Key>>(self, options: KeyedOptions) -> NodeBuilder
    where
        Self: Into<NodeBuilder>,
    {
        let activations = Activations::new(label::<A>());
        let mut builder = sharding::host_with_call_once(self.into(), &activations);
        if options.journal {
            builder = offer(builder, &hosts_label::<A>());
        }
        builder.with(Keyed::<A> { options, activations, shards: OnceLock::new() })
    }
}

/// Adds keyed actors to a [`Node`].
pub trait KeyedNode {
    /// Returns a reference to the actor of the kind `A` with this key. The first message starts the
    /// actor on one of the nodes that host the kind, which need not include this one.
    ///
    /// The reference stays valid wherever the actor moves. It can be sent to other nodes and killed,
    /// but not monitored or stopped. Messages are rejected if the key has more than 255 bytes or contains NUL.
    ///
    /// # Panics
    /// Panics if the node was created by [`Node::local`].
    fn keyed<A: Kind<Args: Key>>(&self, key: impl AsRef<str>) -> ActorRef<A::Msg>;

    /// Returns this node's share of the kind `A`; `None` if it does not host the kind.
    fn keyed_status<A: Kind<Args: Key>>(&self) -> Option<KeyedStatus>;
}

/// The argument of a keyed actor, which is always a `String`.
#[diagnostic::on_unimplemented(
    message = "a keyed actor gets its key as its only argument, but this one takes `{Self}`",
    label = "give it a `fn new(key: String) -> Self`"
)]
pub trait Key: From<String> + Clone {}

#[diagnostic::do_not_recommend]
impl Key for String {}

/// One node's share of a kind of keyed actors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyedStatus {
    /// The nodes over which this one sees the keys spread, including itself.
    pub hosts: usize,
    /// The actors that are awake.
    pub running: usize,
    /// The keys of this node that have a checkpoint in memory, which excludes those in a journal.
    pub keys: usize,
    /// The keys of other nodes of which this one has a copy.
    pub copies: usize,
    /// The shards that are still being taken over, handed over or copied. When this is 0 on each of
    /// two or more hosts, any one of them can be lost.
    pub unsettled_shards: usize,
    /// Whether the kind has switched to the [journal](KeyedOptions::journal), and all keys of this node are there.
    /// When this holds on each host, all of them can be lost.
    pub is_in_journal: bool,
}

impl KeyedBuilder for NodeBuilder {
    fn host_keyed_with_idle<A: Kind<Args: Key>>(self, idle: Duration) -> Self {
        self.host_keyed_with::<A>(KeyedOptions::new().idle(idle))
    }
}

impl KeyedNode for Node {
    #[track_caller]
    fn keyed<A: Kind<Args: Key>>(&self, key: impl AsRef<str>) -> ActorRef<A::Msg> {
        sharding::reference::<A::Msg, A::Msg>(self, &label::<A>(), key.as_ref(), None)
    }

    fn keyed_status<A: Kind<Args: Key>>(&self) -> Option<KeyedStatus> {
        Some(self.extension::<Keyed<A>>()?.share())
    }
}

pub(crate) fn label<A: Kind>() -> String {
    [KIND_PREFIX, A::NAME].concat()
}

/// The service behind [`KeyedBuilder::host_keyed`]. Observers name it to get each [`KeyedStatus`].
pub struct Keyed<A: Kind> {
    options: KeyedOptions,
    activations: Arc<Activations<A::Msg>>,
    shards: OnceLock<Arc<Shards<A>>>,
}

impl<A: Kind> Keyed<A> {
    fn share(&self) -> KeyedStatus {
        let Some(shards) = self.shards.get() else { return KeyedStatus::default() };
        let view = shards.directory.view();
        let mut status = KeyedStatus { hosts: view.staying.len(), ..KeyedStatus::default() };
        for shard in 0..=Shard::MAX {
            let mut settled = !shards.must_claim(shard, &view);
            let replica = shards.replicas.get(shard);
            status.running += replica.running.len();
            let stored = replica.stored_keys("").filter(|(_, entry)| entry.has_contents()).count();
            if let Some(held) = &replica.ownership {
                status.keys += stored;
                settled &= view.owner(shard) == Some(shards.me)
                    && held.backup == view.backup(shard, shards.me)
                    && held.progress == Progress::Done
                    && held.awaited.is_empty();
            } else {
                status.copies += stored;
            }
            status.unsettled_shards += usize::from(!settled);
        }
        status.is_in_journal = status.hosts > 0 && shards.is_in_journal();
        status
    }

    /// Waits until all keys have moved away. The last host handles their waiting messages instead.
    async fn emptied(&self, shards: &Shards<A>) {
        let is_empty = |shard| shards.replicas.get(shard).entries.is_empty();
        loop {
            tokio::time::sleep(VIEW_INTERVAL).await;
            let share = self.share();
            if shards.majority.is_lost() && shards.pass_copies().await {
                return;
            }
            if share.hosts == 0 && !self.activations.has_messages() {
                return;
            }
            if share.hosts > 0
                && share.unsettled_shards == 0
                && (0..=Shard::MAX).all(is_empty)
                && self.activations.count() == 0
            {
                shards.directory.send_away().await;
                return self.activations.drained().await;
            }
        }
    }
}

impl<A: Kind<Args: Key>> Extension for Keyed<A> {
    type Msg = KeyedMsg<A>;
    type Status = KeyedStatus;

    fn right(_: &Self::Msg) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        if A::lacks_serde() {
            return Err(Fault::new(format!(
                "the keys of the kind `{}` would forget their state whenever they sleep or move: derive `Serialize` \
                 and `Deserialize` for `{}`, or add `state = field` or `no_checkpoints` to its `#[mobula::actor]`",
                A::NAME,
                type_name::<A>()
            )));
        }
        let node = node.upgrade().ok_or(NoNode)?;
        let waits = self.options.on_partition == OnPartition::Wait;
        let switch = Switch::new::<A>(&node, self.options)?;
        extension::ready_when(&node, |node| {
            let shards = node.extension::<Self>().and_then(|it| it.shards.get().cloned());
            shards.is_some_and(|it| it.majority.is_proven() && it.switch.refusal().is_none())
        });
        // A node that does not know the other hosts yet would start all keys without their state.
        extension::joined(&node).await;
        let replicas = Arc::new(Replicas::new(self.options.expiry));
        let shards = Arc::new(Shards {
            me: node.id().ok_or(NoNode)?,
            replicas: replicas.clone(),
            directory: Directory::of(&node, self.activations.label()),
            activations: self.activations.clone(),
            denial: Once::new(),
            introduced: false.into(),
            hurries: false.into(),
            majority: Majority::new(self.options.on_partition),
            switch,
            service: Node::extension_on::<Self>,
        });
        replicas.subscribers.get_or_init(|| Arc::downgrade(&shards) as _);
        shards.directory.actors.get_or_init(|| Arc::downgrade(&shards) as _);
        let (copies, activations) = (replicas.clone(), Arc::downgrade(&self.activations));
        shards.directory.has_strays.get_or_init(|| {
            Box::new(move |shard| {
                let is_served = copies.get(shard).serving().is_some();
                !is_served && activations.upgrade().is_some_and(|it| it.has_inbox_in(shard))
            })
        });
        let engine = extension::engine(&node).clone();
        let runner = Runner::<A> {
            engine,
            replicas,
            options: self.options,
            shards: Arc::downgrade(&shards),
            group_gap: Once::new(),
        };
        self.activations.start(Some(&node), Arc::new(runner))?;
        let shards = self.shards.get_or_init(|| shards);
        shards.run(shards.clone().get_introduced());
        shards.run(shards.clone().keep_balanced());
        shards.run(shards.clone().keep_replicated());
        shards.run(shards.clone().follow_leavers());
        shards.run(shards.clone().follow_agendas());
        shards.meet_journal(self.options);
        if waits {
            // So a healthy node is ready when its start returns.
            shards.prove_majority().await;
            shards.run(shards.clone().follow_majority());
        }
        Ok(())
    }

    async fn handle(&self, from: NodeId, message: Self::Msg) {
        if let Some(shards) = self.shards.get() {
            shards.answer(from, message.0);
        }
    }

    fn describe(&self, program: &mut Description) {
        // Mobula's own kinds follow its own rules for upgrades.
        if A::NAME.starts_with("mobula.") {
            return;
        }
        let subject = format!("keyed {}", A::NAME);
        program.actors::<A>(&subject);
        let has_switched = self.shards.get().is_some_and(|shards| shards.switch.has_switched());
        check::describe(program, A::NAME, self.options.journal, has_switched);
        if let Some(shards) = self.shards.get() {
            shards.describe_stored(&subject, program);
        }
    }

    async fn findings(&self, running: &Description) -> Vec<Finding> {
        check::refusals(running, &[])
    }

    fn has_made_copies(&self) -> bool {
        self.share().unsettled_shards == 0
    }

    async fn status(&self) -> KeyedStatus {
        self.share()
    }

    async fn tables(&self) -> Vec<StatusTable> {
        let share = self.share();
        let [running, keys, copies, unsettled] =
            [share.running, share.keys, share.copies, share.unsettled_shards]
                .map(|count| (count as u64).into());
        let mut table = StatusTable::new(
            "Keyed actors",
            ["Kind", "Running", "Keys", "Copies", "Unsettled shards"],
        );
        table.push([A::NAME.into(), running, keys, copies, unsettled]);
        let mut problem = StatusTable::new("Keys without a majority", ["Kind", "Problem"]);
        problem.push([A::NAME.into(), StatusValue::Warning(NO_MAJORITY.into())]);
        let is_lost = self.shards.get().is_some_and(|shards| shards.majority.is_lost());
        let mut journal = StatusTable::new("Keys in the journal", ["Kind", "State"]);
        let state = self.shards.get().and_then(|shards| shards.journal_state());
        let has_state = state.map(|state| journal.push([A::NAME.into(), state])).is_some();
        [Some(table), is_lost.then_some(problem), has_state.then_some(journal)]
            .into_iter()
            .flatten()
            .collect()
    }

    async fn drain(&self, timeout: Duration) {
        let Some(shards) = self.shards.get() else { return };
        let mut emptied = pin!(self.emptied(shards));
        if tokio::time::timeout(time_for_pipes(timeout), &mut emptied).await.is_ok() {
            return;
        }
        shards.hurries.store(true, Ordering::SeqCst);
        let keys = self.activations.count();
        if keys > 0 && !timeout.is_zero() {
            tracing::warn!(
                target: "mobula::keyed", kind = A::NAME, keys,
                "the time of a drain is nearly up, and keyed actors are still busy: give the drain more time"
            );
        }
        emptied.await;
    }

    async fn stop(&self) {
        // A host with `Wait` has confirmed nothing in a minority, and reports that minority itself.
        let is_at_risk =
            |shards: &&Arc<Shards<A>>| !shards.majority.is_lost() && !shards.switch.has_switched();
        let shards = self.shards.get().filter(is_at_risk);
        let node = shards.and_then(|shards| shards.directory.node());
        if node.is_some_and(|node| node.majority().spare().is_none())
            && let keys @ 1.. = self.share().keys
        {
            tracing::error!(
                target: "mobula::keyed", kind = A::NAME, keys,
                "this node stops while most nodes are dead or cut off, so its keys go back to older copies or \
                 start with empty state: restore the majority before you stop a host, or give the kind the option `journal`"
            );
        }
        self.activations.stop().await;
    }
}

impl<A: Kind> fmt::Debug for Keyed<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyed({})", A::NAME)
    }
}
