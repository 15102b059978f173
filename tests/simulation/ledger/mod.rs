//! The invariant of all tests with faults: an answered call is never lost or applied twice, unless the loss
//! is reported.
//!
//! A test builds its nodes with [`Books::program`], and runs its faults inside [`Ledger::audit`]. Meanwhile, the ledger
//! books numbered entries in accounts, which are keys or the children of a tree. `losses` says which reports count.

mod logs;
mod losses;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use mobula::actors::OnPartition;
use mobula::cluster::NodeBuilder;
use mobula::keyed::KeyedOptions;
use mobula::prelude::*;
use mobula::supervision::SuperviseError;
use mobula::testing::{Disturbance, Program, SimulatedCluster, eventually};
use tokio::runtime::{self, Handle};
use tokio::time::{sleep, timeout};

use self::logs::Logs;
pub(crate) use self::losses::KEYS_WERE_APART;
use crate::MILD;

pub(crate) const TREE: &str = "ledger";
const CHILDREN: u8 = 3;
const KEYS: u8 = 8;
const DEADLINE: Duration = Duration::from_secs(1);
const PAUSE_MS_MAX: u64 = 1_000;

/// Where and when each entry was booked. Each run has a process, and so a map, of its own.
static BOOKINGS: Mutex<BTreeMap<Entry, Booking>> = Mutex::new(BTreeMap::new());

/// The number of a call. No call is repeated.
type Entry = u32;

/// Which accounts a ledger has.
#[derive(Clone, Copy)]
pub(crate) enum Books {
    Tree,
    Keys(OnPartition),
    Both(OnPartition),
}

/// Which losses a test accepts.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Losses {
    None,
    Reported,
}

pub(crate) struct Ledger<'a> {
    cluster: &'a SimulatedCluster,
    books: Books,
    calls: RefCell<Vec<Call>>,
    logs: Logs,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Child(u8),
    Key(u8),
}

/// What the caller has seen of a call.
struct Call {
    place: Place,
    outcome: Outcome,
    /// The nodes that have run, on the side of the caller, from its start to its end.
    witnesses: Vec<NodeId>,
    /// Whether a running node did not know another one, or took it for dead, when the call ended.
    was_split: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Answered,
    Rejected,
    Unknown,
}

/// What the account has seen of a call.
#[derive(Clone, Copy)]
struct Booking {
    time: Instant,
    machine: runtime::Id,
    /// The first entry of the account. Two entries differ in this only if the account has started empty again.
    origin: Entry,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account(Vec<Entry>);

#[mobula::actor(kind = "test.account")]
impl Account {
    fn new(_name: String) -> Self {
        Self::default()
    }

    /// Returns all entries.
    pub fn book(&mut self, entry: Entry) -> Vec<Entry> {
        self.0.push(entry);
        let (time, machine) = (Instant::now(), Handle::current().id());
        let booking = Booking { time, machine, origin: self.0[0] };
        let earlier = BOOKINGS.lock().unwrap().insert(entry, booking);
        assert!(earlier.is_none(), "entry {entry} is applied twice");
        self.0.clone()
    }
}

impl Books {
    /// A tree, and keys with the default options.
    pub(crate) const USUAL: Self = Self::Both(OnPartition::Restart);

    /// Returns a program that has these accounts, and the settings of `configure`.
    pub(crate) fn program(
        self,
        configure: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Program {
        let program = Program::new(move |node| self.host_on(configure(node)));
        if self.has_tree() { program.with_tree(tree(TREE)) } else { program }
    }

    /// Lets a node host these accounts.
    pub(crate) fn host_on(self, node: NodeBuilder) -> NodeBuilder {
        let node = node.host::<Account>();
        match self.on_partition() {
            Some(it) => node.host_keyed_with::<Account>(KeyedOptions::new().on_partition(it)),
            None => node,
        }
    }

    fn has_tree(self) -> bool {
        !matches!(self, Self::Keys(_))
    }

    fn on_partition(self) -> Option<OnPartition> {
        match self {
            Self::Tree => None,
            Self::Keys(on_partition) | Self::Both(on_partition) => Some(on_partition),
        }
    }

    fn places(self) -> Vec<Place> {
        let children = (0..CHILDREN).filter(|_| self.has_tree()).map(Place::Child);
        let keys = (0..KEYS).filter(|_| self.on_partition().is_some()).map(Place::Key);
        children.chain(keys).collect()
    }
}

impl Losses {
    /// Returns the losses that faults of these kinds may cause if they overlap.
    pub(crate) fn under(kinds: &[Disturbance]) -> Self {
        if kinds.iter().all(|kind| MILD.contains(kind)) { Self::None } else { Self::Reported }
    }
}

/// Returns how many accounts with a key this node owns.
pub(crate) fn keys_on(node: &Node) -> usize {
    node.keyed_status::<Account>().map_or(0, |status| status.keys)
}

/// Whether this node sees so many hosts of the accounts with a key, and has taken over and copied its shards.
pub(crate) fn is_settled_among(node: &Node, hosts: usize) -> bool {
    node.keyed_status::<Account>().is_some_and(|it| it.hosts == hosts && it.unsettled_shards == 0)
}

/// Returns a tree of accounts.
pub(crate) fn tree(name: &str) -> SupervisorSpec {
    let tree = Supervisor::spec(Strategy::OneForOne).named(name).on_cluster();
    let account = || Account::spec(String::new()).anywhere();
    (0..CHILDREN).fold(tree, |tree, id| tree.child(id.to_string(), account()))
}

impl<'a> Ledger<'a> {
    /// Books a first entry in each account. The nodes must run the program of `books`.
    pub(crate) async fn open(cluster: &'a SimulatedCluster, books: Books) -> Self {
        let ledger = Self { cluster, books, calls: RefCell::default(), logs: Logs::record() };
        ledger.read_all().await;
        ledger
    }

    /// Books entries through all nodes while `faults` runs, and then checks the invariant.
    pub(crate) async fn audit<T>(&self, losses: Losses, faults: impl Future<Output = T>) -> T {
        let is_over = Cell::new(false);
        let faults = async {
            let output = faults.await;
            is_over.set(true);
            output
        };
        let write = async |place| {
            while !is_over.get() {
                // The ledger notes the outcome.
                let _ = self.book(&self.cluster.any_node(), place).await;
                sleep(Duration::from_millis(self.cluster.random_below(PAUSE_MS_MAX))).await;
            }
        };
        let (output, _) = join(faults, join_all(self.books.places().into_iter().map(&write))).await;
        for (place, entries) in self.read_all().await {
            self.check(place, &entries, losses);
        }
        assert!(losses == Losses::Reported || !self.has_report(KEYS_WERE_APART), "a false alarm");
        output
    }

    /// Tries to book one entry in each account through `node`.
    pub(crate) async fn book_all(&self, node: &Node) {
        join_all(self.books.places().into_iter().map(|place| self.book(node, place))).await;
    }

    /// Whether a node has logged an error with these words.
    pub(crate) fn has_report(&self, words: &str) -> bool {
        self.logs.lines().iter().any(|line| line.text.contains(words))
    }

    /// Books an entry in each account, and returns what the accounts then have.
    async fn read_all(&self) -> Vec<(Place, Vec<Entry>)> {
        if self.books.has_tree() {
            // A tree that was lost starts again only when a program asks for it.
            eventually(async || match self.cluster.any_node().supervise(tree(TREE)).await {
                Ok(_) | Err(SuperviseError::Exists { .. }) => Ok(()),
                Err(error) => Err(error),
            })
            .await;
        }
        let read = async |place| {
            (place, eventually(async || self.book(&self.cluster.any_node(), place).await).await)
        };
        join_all(self.books.places().into_iter().map(&read)).await
    }

    async fn book(&self, node: &Node, place: Place) -> Result<Vec<Entry>, String> {
        let account = find(node, place).await.ok_or_else(|| format!("{place:?} is not found"))?;
        let entry = Entry::try_from(self.calls.borrow().len()).unwrap();
        let (outcome, witnesses) = (Outcome::Unknown, self.side_of(node));
        self.calls.borrow_mut().push(Call { place, outcome, witnesses, was_split: false });
        let answer = account.book(entry).timeout(DEADLINE).await;
        tracing::debug!(?place, entry, entries = ?answer.as_ref().map(Vec::len), "booked");

        let (call, side) = (&mut self.calls.borrow_mut()[entry as usize], self.side_of(node));
        call.outcome = match answer {
            Ok(_) => Outcome::Answered,
            Err(CallError::Rejected(_)) => Outcome::Rejected,
            Err(_) => Outcome::Unknown,
        };
        call.witnesses.retain(|node| side.contains(node));
        let nodes = self.cluster.nodes();
        call.was_split = nodes.iter().any(|node| self.side_of(node).len() < nodes.len());
        answer.map_err(|error| format!("{place:?}: {error}"))
    }

    /// Returns the running nodes that `node` takes for living members.
    fn side_of(&self, node: &Node) -> Vec<NodeId> {
        let running = Vec::from_iter(self.cluster.nodes().iter().filter_map(Node::id));
        let living = node.members().into_iter().filter(|it| it.standing != Standing::Gone);
        living.map(|it| it.node).filter(|id| running.contains(id)).collect()
    }

    fn check(&self, place: Place, entries: &[Entry], losses: Losses) {
        let (calls, bookings) = (self.calls.borrow(), BOOKINGS.lock().unwrap());
        let own = (0..).zip(calls.iter()).filter(|(_, call)| call.place == place);
        let mut lost = Vec::new();
        for (entry, call) in own {
            let is_applied = bookings.contains_key(&entry);
            assert!(
                call.outcome != Outcome::Rejected || !is_applied,
                "rejected, but applied: {entry}"
            );
            if call.outcome == Outcome::Answered && !entries.contains(&entry) {
                lost.push(entry);
            }
        }
        if losses == Losses::Reported {
            let logs = self.logs.lines();
            let keys_wait = self.books.on_partition() == Some(OnPartition::Wait);
            let history =
                losses::History { calls: &calls, bookings: &bookings, logs: &logs, keys_wait };
            lost.retain(|entry| !history.explains_loss(*entry, entries));
        }
        if let Some(first) = lost.first() {
            let age = bookings[first].time.elapsed();
            panic!(
                "{place:?} has lost the answered entries {lost:?}, from {age:?} ago, and has {entries:?}"
            );
        }
    }
}

async fn find(node: &Node, place: Place) -> Option<ActorRef<AccountMsg>> {
    match place {
        Place::Key(key) => Some(node.keyed::<Account>(key.to_string())),
        Place::Child(id) => {
            timeout(DEADLINE, node.cluster_tree(TREE).child(&id.to_string())).await.ok()?.ok()?
        }
    }
}
