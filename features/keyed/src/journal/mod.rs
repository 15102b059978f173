//! The seam between keyed actors and the journal of their node, which the crate `mobula-durable` supplies. It is
//! internal to Mobula and carries no promise of stability.
//!
//! A kind in a journal is routed and handed over like any other. But the journal takes the place of the backup: a
//! key is held there while it is in use, and leaves memory when it sleeps. `switch` says when that begins.

mod hold;
mod record;
mod switch;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use mobula_actors::Engine;
use mobula_actors::carrier::BoxFuture;
pub use mobula_node::keys::KeyPage;
use parking_lot::RwLock;
use tokio::sync::SetOnce;

pub(crate) use self::hold::{Held, OVERDUE_MARGIN, PATIENCE, patiently};
pub use self::record::Record;
pub(crate) use self::switch::{Switch, hosts_label};
pub use crate::check::refusals;
pub use crate::once::answers::Answer;

/// What the names of keyed kinds begin with, in the journal as in the labels of their hosts.
pub const KIND_PREFIX: &str = "keyed:";

/// The keys in a journal. Every method waits while the database is away. Times are Unix milliseconds.
pub trait Store: Send + Sync + 'static {
    /// Notes for good that the keys of a kind are in the journal.
    fn add_kind<'a>(&'a self, kind: &'a str) -> BoxFuture<'a, ()>;

    /// Takes a key over, and reads its latest record. Returns `None` while another living node holds it, and the
    /// reason if the record is damaged.
    fn claim<'a>(
        &'a self,
        kind: &'a str,
        key: &'a str,
    ) -> Reading<'a, (Box<dyn Claim>, Option<Record>)>;

    /// Reads the latest record of a key, without taking it over.
    fn read<'a>(&'a self, kind: &'a str, key: &'a str) -> Reading<'a, Record>;

    /// Reads the answer with this id, which may have expired.
    fn answer<'a>(&'a self, kind: &'a str, key: &'a str, id: &'a str) -> Reading<'a, Answer>;

    /// Lists the keys from one on, in the order of the database.
    fn keys<'a>(&'a self, kind: &'a str, from: &'a str) -> BoxFuture<'a, KeyPage>;

    /// Lists the keys that are [resident](Waking::is_resident).
    fn residents<'a>(&'a self, kind: &'a str) -> BoxFuture<'a, Vec<String>>;

    /// Has each sleeping key woken once it has been unchanged for `millis`, or earlier.
    fn wake_unchanged<'a>(&'a self, kind: &'a str, millis: u64) -> BoxFuture<'a, ()>;

    /// Returns the time up to which a key cannot count on being woken punctually.
    fn horizon(&self) -> u64;

    /// Returns the error that holds up requests.
    fn problem(&self) -> Option<String>;
}

/// What a read has found, or why that cannot be decoded.
pub type Reading<'a, T> = BoxFuture<'a, Result<Option<T>, String>>;

/// Exclusive access to one key. It is *fenced* once another claim has been made, or the key has been erased.
pub trait Claim: Send + Sync {
    /// Returns what the latest commit has asked for.
    fn waking(&self) -> Waking;

    /// Stores all three together. Returns `false` if the claim is fenced.
    fn commit<'a>(
        &'a mut self,
        record: &'a Record,
        answers: &'a [Answer],
        waking: Waking,
    ) -> BoxFuture<'a, bool>;

    /// Whether the claim is not fenced, and the journal still has its commits.
    fn is_current(&self) -> BoxFuture<'_, bool>;

    /// Lets other nodes claim the key. With `deletes`, only its answers remain.
    fn release(self: Box<Self>, deletes: bool) -> BoxFuture<'static, ()>;
}

/// When a key needs attention without a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waking {
    /// The time at which the journal wakes it.
    pub at: Option<u64>,
    /// It is awake or has subscriptions, so whoever takes its shard has to look at it.
    pub is_resident: bool,
}

/// The share of a kind on this node, as the journal sees it.
pub trait Host: Send + Sync + 'static {
    /// Has a key look for work, if it belongs to this node. Returns whether it had to be activated.
    fn wake(&self, key: &str) -> bool;

    /// Has the keys that are held here check their claims, unless they are known to be sound.
    fn doubt(&self, is_sound: &dyn Fn(&str) -> bool);

    /// Has the resident keys of this node started that do not run.
    fn look_for_residents(&self);

    /// Ends all keys, and refuses further messages.
    fn abort(&self);
}

/// Where the journal of a node and its kinds find each other, in whichever order they start.
#[derive(Default)]
pub struct Journals {
    is_expected: AtomicBool,
    store: SetOnce<Weak<dyn Store>>,
    kinds: RwLock<BTreeSet<String>>,
    hosts: RwLock<BTreeMap<String, Weak<dyn Host>>>,
}

impl Journals {
    /// Returns the journals of a node.
    #[must_use]
    pub fn of(engine: &Engine) -> Arc<Self> {
        engine.attached()
    }

    /// Announces that the node has a journal, and which kinds that is known to have.
    pub fn announce(&self, kinds: Vec<String>) {
        self.is_expected.store(true, Ordering::SeqCst);
        self.kinds.write().extend(kinds);
    }

    /// Lets the kinds use the journal. It must have announced all its kinds.
    pub fn open(&self, store: Weak<dyn Store>) {
        // A node opens its journal once.
        let _ = self.store.set(store);
    }

    /// Returns the journal, once it is open.
    pub fn store(&self) -> Option<Arc<dyn Store>> {
        self.store.get()?.upgrade()
    }

    /// Whether the journal had this kind when it was opened. The name begins with [`KIND_PREFIX`].
    pub fn has_kind(&self, kind: &str) -> bool {
        self.kinds.read().contains(kind)
    }

    /// Returns the kinds whose keys this node keeps in the journal.
    pub fn hosts(&self) -> BTreeMap<String, Arc<dyn Host>> {
        let hosts = self.hosts.read();
        hosts.iter().filter_map(|(kind, host)| Some((kind.clone(), host.upgrade()?))).collect()
    }
}

impl fmt::Debug for Journals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Journals").field(&self.kinds).finish()
    }
}
