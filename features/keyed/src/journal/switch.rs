//! Switches a kind from memory to the journal, once all its hosts have the option.
//!
//! The switch is noted in the journal, and by a *mark* in each shard. That is an entry which is copied like a list of
//! subscribers, and reaches the backup no later than the news that a key has left memory.
//!
//! Invariants:
//! - **KW-1** A host that knows of the switch starts no key from memory. Without the option, it starts none at all.
//! - **KW-2** A host with the option starts keys from memory only while it sees one without it, and a minority does not
//!   switch.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mobula_actors::{Fault, Kind};
use mobula_node::{Node, StatusValue, extension};
use serde_bytes::ByteBuf;
use tokio::sync::SetOnce;
use tokio::time::sleep;

use super::hold::reject_overdue;
use super::{Host, Journals, Store};
use crate::limits::VIEW_INTERVAL;
use crate::options::KeyedOptions;
use crate::protocol::{Entry, millis};
use crate::replica::Replica;
use crate::service::label;
use crate::sharding::{Directory, Inbox, Shard, shard_of};
use crate::shards::Shards;
use crate::subscriptions::{Subscribers, is_list};

/// The name of the mark. No list of subscribers has it, since theirs go on with a hexadecimal digit.
const MARK: &str = "\0journal";
/// The number of keys of each shard that move into the journal at a time.
const MOVING_KEYS: usize = 4;
/// The number of resident keys that are woken before the database may catch up.
const WAVE: usize = 256;

const REFUSAL: &str = "the keys of this kind are in a journal, and this node lacks the option: \
    give it `KeyedOptions::journal(true)`, or rename the kind to start afresh";

/// What a host knows of the switch.
#[derive(Default)]
pub(crate) struct Switch {
    journals: Arc<Journals>,
    /// The hosts that have the option, if this host has it.
    with_option: Option<Arc<Directory>>,
    switched: SetOnce<()>,
}

/// Returns the further label of the hosts that have the option.
pub(crate) fn hosts_label<A: Kind>() -> String {
    ["journaled:", A::NAME].concat()
}

impl Switch {
    /// Fails if the option does not fit the journal of the node.
    pub(crate) fn new<A: Kind>(node: &Node, options: KeyedOptions) -> Result<Self, Fault> {
        let journals = Journals::of(extension::engine(node));
        if options.journal && !journals.is_expected.load(Ordering::SeqCst) {
            return Err(Fault::new(
                "the kind has the option `journal`, but its node has none: add `.durable(Durable::new(journal))`",
            ));
        }
        if !options.journal && journals.has_kind(&label::<A>()) {
            return Err(Fault::new(REFUSAL));
        }
        let with_option = options.journal.then(|| Directory::of(node, &hosts_label::<A>()));
        Ok(Self { journals, with_option, ..Self::default() })
    }

    pub(crate) fn has_switched(&self) -> bool {
        self.switched.initialized()
    }

    /// Returns why this host serves no key, if it lacks the option (KW-1).
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        (self.with_option.is_none() && self.has_switched()).then_some(REFUSAL)
    }

    /// Learns of the switch from a copy that has changed, or marks it. The caller has the change replicated.
    pub(crate) fn compare(&self, replica: &mut Replica) {
        if replica.entries.contains_key(MARK) {
            self.note();
        } else if let Some(version) = replica.next_version(MARK).filter(|_| self.has_switched()) {
            // As a list, this names no key, since it is not text.
            let mark = Entry::new(version, Some(ByteBuf::from([0xff])));
            replica.write(MARK, mark, Box::new(|| ()));
        }
    }

    fn note(&self) {
        // This fails if it is known already.
        let _ = self.switched.set(());
    }
}

impl<A: Kind> Shards<A> {
    /// Whether keys may start, be it from memory or from the journal (KW-1, KW-2).
    pub(crate) fn knows_where_keys_are(&self) -> bool {
        let Switch { journals, with_option, .. } = &self.switch;
        if self.switch.has_switched() {
            return self.replicas.journal.get().is_some();
        }
        with_option.is_none()
            || (journals.store().is_some()
                && !journals.has_kind(self.activations.label())
                && self.hosts_without_option() > 0)
    }

    /// Whether the kind has switched, and this host has no keys in memory that have yet to move.
    pub(crate) fn is_in_journal(&self) -> bool {
        let view = self.directory.view();
        let has_moved = |shard| {
            !self.must_claim(shard, &view) && self.replicas.get(shard).unmoved().next().is_none()
        };
        self.replicas.journal.get().is_some() && (0..=Shard::MAX).all(has_moved)
    }

    /// Returns what the dashboard says, unless the kind has nothing to do with a journal.
    pub(crate) fn journal_state(&self) -> Option<StatusValue> {
        if let Some(problem) = self.obstacle().or_else(|| self.switch.refusal().map(Into::into)) {
            return Some(StatusValue::Warning(problem));
        }
        self.switch.with_option.as_ref()?;
        Some(
            if self.is_in_journal() { "all keys are there" } else { "keys are moving there" }
                .into(),
        )
    }

    /// Says what keeps the keys of a host with the option from being in the journal.
    fn obstacle(&self) -> Option<String> {
        self.switch.with_option.as_ref()?;
        let Some(store) = self.switch.journals.store() else {
            return Some("the journal has not answered since this node has started".into());
        };
        store.problem().or_else(|| match self.hosts_without_option() {
            _ if self.switch.has_switched() => None,
            0 => Some("the kind switches to the journal once this node reaches a majority".into()),
            hosts => Some(format!("the keys stay in memory while {hosts} hosts lack the option")),
        })
    }

    /// Keeps a key that cannot start yet active, since only the journal may know of its work.
    pub(crate) fn wait_for_journal(&self, inbox: &Inbox<A::Msg>) {
        if self.replicas.journal.get().is_some() {
            inbox.wake();
        } else if let Some(obstacle) = self.obstacle().filter(|_| !self.knows_where_keys_are()) {
            reject_overdue(inbox, &obstacle);
        }
    }

    /// Lets the journal wake the keys, and begins to wait for the switch.
    pub(crate) fn meet_journal(self: &Arc<Self>, options: KeyedOptions) {
        if options.journal {
            let hosts = &self.switch.journals.hosts;
            hosts.write().insert(label::<A>(), Arc::downgrade(self) as _);
        }
        self.run(self.clone().follow_journal(options));
    }

    /// Waits for the switch, and then looks after the keys in the journal until the node ends.
    async fn follow_journal(self: Arc<Self>, options: KeyedOptions) {
        let (kind, journals) = (self.activations.label(), &self.switch.journals);
        tokio::select! {
            biased;
            _ = self.switch.switched.wait() => {}
            () = self.decide() => {}
        }
        if !options.journal {
            self.switch.note();
            tracing::error!(target: "mobula::keyed", kind = A::NAME, "{REFUSAL}");
            return self.activations.evict(|_| true);
        }
        let Some(store) = journals.store.wait().await.upgrade() else { return };
        if !journals.has_kind(kind) {
            store.add_kind(kind).await;
        }
        self.switch.note();
        (0..=Shard::MAX).for_each(|shard| self.switch.compare(&mut self.replicas.get(shard)));
        self.replicas.note_changes(0..=Shard::MAX);
        self.replicas.journal.get_or_init(|| (store.clone(), kind.into()));
        tracing::info!(target: "mobula::keyed", kind = A::NAME, "the keys are kept in the journal");
        // The actors that run from memory start again from the journal.
        self.activations.evict(|_| true);
        let expire = async {
            // The keys may have gone to sleep without this expiry.
            if let Some(expiry) = options.expiry {
                store.wake_unchanged(kind, millis(expiry)).await;
            }
        };
        tokio::join!(self.follow_shards(&*store), expire);
    }

    /// Returns once the journal has the kind, or this host may put it there (KW-2).
    async fn decide(&self) {
        let (kind, journals) = (self.activations.label(), &self.switch.journals);
        journals.store.wait().await;
        while !journals.has_kind(kind) {
            if self.switch.with_option.is_none() {
                return std::future::pending().await;
            }
            if self.hosts_without_option() > 0 {
                tracing::info!(target: "mobula::keyed", kind = A::NAME, "the keys stay in memory until every host has the option `journal`");
            }
            let may_switch = || self.hosts_without_option() == 0 && self.misses_no_host();
            self.directory
                .until(|it| !it.hosts.is_empty() && self.hosts_without_option() == 0)
                .await;
            let proof = self.directory.node().map(|node| extension::has_sure_majority(&node));
            if let Some(proof) = proof.filter(|_| may_switch())
                && proof.await
                && may_switch()
            {
                return;
            }
            sleep(VIEW_INTERVAL).await;
        }
    }

    fn hosts_without_option(&self) -> usize {
        let Some(with_option) = &self.switch.with_option else { return 0 };
        let (all, with_option) = (self.directory.view(), with_option.view());
        all.hosts.iter().filter(|host| with_option.hosts.binary_search(host).is_err()).count()
    }

    /// After each change of the hosts, moves the keys that are in memory, and wakes those that a dead host has run.
    async fn follow_shards(&self, store: &dyn Store) {
        loop {
            let view = self.directory.view();
            let is_claiming = (0..=Shard::MAX).any(|shard| self.must_claim(shard, &view));
            if self.move_some_keys() || is_claiming {
                sleep(VIEW_INTERVAL).await;
                continue;
            }
            let mut woken = 0;
            for key in store.residents(self.activations.label()).await {
                tokio::task::coop::consume_budget().await;
                // A listed subscriber is started with its shard (KS-1).
                if self.keeper_of(&key).is_none() && !self.has_subscribed(&key) && self.wake(&key) {
                    woken += 1;
                    if woken % WAVE == 0 {
                        sleep(VIEW_INTERVAL).await;
                    }
                }
            }
            tokio::select! {
                biased;
                () = self.directory.until(|next| !Arc::ptr_eq(next, &view)) => {}
                () = self.replicas.taken.notified() => {}
            }
        }
    }

    /// Wakes the next keys that are in memory, which makes them move (KD-2). Returns whether there are any.
    fn move_some_keys(&self) -> bool {
        let mut keys = Vec::new();
        for shard in 0..=Shard::MAX {
            keys.extend(self.replicas.get(shard).unmoved().take(MOVING_KEYS).cloned());
        }
        keys.iter().for_each(|key| _ = self.wake(key));
        !keys.is_empty()
    }
}

impl<A: Kind> Host for Shards<A> {
    fn wake(&self, key: &str) -> bool {
        let is_running = self.replicas.get(shard_of(key)).running.contains_key(key);
        self.replicas.journal.get().is_some() && !is_running && self.activations.wake(key)
    }

    fn look_for_residents(&self) {
        self.replicas.taken.notify_one();
    }

    fn abort(&self) {
        self.activations.close();
    }

    fn doubt(&self, is_sound: &dyn Fn(&str) -> bool) {
        for shard in 0..=Shard::MAX {
            let keepers = Vec::from_iter(self.replicas.get(shard).running.values().cloned());
            for keeper in keepers.iter().filter_map(std::sync::Weak::upgrade) {
                if let Some(held) = keeper.held.as_ref().filter(|_| !is_sound(&keeper.key)) {
                    held.is_doubted.store(true, Ordering::SeqCst);
                    held.changed.notify_one();
                }
            }
        }
    }
}

impl Replica {
    /// Returns the keys that this node serves, and of which something is in memory.
    pub(crate) fn unmoved(&self) -> impl Iterator<Item = &String> {
        let entries = self.serving().into_iter().flat_map(|_| &self.entries);
        entries.filter(|(key, it)| !it.is_void() && !is_list(key)).map(|(key, _)| key)
    }
}
