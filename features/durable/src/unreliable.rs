//! A journal for simulations that is slow, away, or loses its answers.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_node::testing::SimulatedCluster;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::error::{JournalError, Result};
use crate::journal::Journal;
use crate::store::sqlite::Sqlite;
use crate::store::{Batch, Row, Statement, Store, Written};

/// The longest delay of a slow journal, for a request and again for its answer.
const DELAY_MS_MAX: u64 = 3_000;

/// A journal in memory that a [simulation](mobula_node::testing::Simulation) can disturb. It loses nothing that it has
/// stored.
///
/// # Examples
/// ```no_run
/// use std::time::Duration;
///
/// use mobula_durable::{Durable, DurableBuilder, UnreliableJournal};
/// use mobula_node::testing::{Program, Simulation};
///
/// Simulation::new().run(async |cluster| {
///     let database = UnreliableJournal::new().await.unwrap();
///     let journal = database.journal();
///     cluster.add(&Program::new(move |node| node.durable(Durable::new(journal.clone())))).await;
///     // Run the load beside this.
///     database.disturb(cluster, Duration::from_secs(60)).await;
/// });
/// ```
pub struct UnreliableJournal {
    journal: Journal,
    store: Arc<Disturbed>,
}

/// Passes requests on to a store, as far as the present faults let it.
struct Disturbed {
    store: Sqlite,
    /// A fault ends when it is dropped.
    faults: Mutex<Vec<Weak<Fault>>>,
}

struct Fault {
    /// A random number, which decides the nodes that it hits.
    number: u64,
    effect: Effect,
    hits_all_nodes: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Slow(Duration),
    Away,
    /// Requests take effect, and fail all the same.
    LostAnswers,
}

impl UnreliableJournal {
    /// Creates an empty journal, which works until it is disturbed.
    ///
    /// # Errors
    /// Fails if there is not enough memory.
    pub async fn new() -> Result<Self> {
        let mut store = Sqlite::memory()?;
        store.takes_turns = false;
        let store = Arc::new(Disturbed { store, faults: Mutex::default() });
        Ok(Self { journal: Journal::create_in(store.clone()).await?, store })
    }

    /// Returns the journal for a node.
    #[must_use]
    pub fn journal(&self) -> Journal {
        self.journal.clone()
    }

    /// Lets a fault begin about every five seconds for `time`, and returns when all have ended. For up to 40 s, the
    /// journal is then slow, is away, or loses its answers, for all nodes or for about half of them.
    pub async fn disturb(&self, cluster: &SimulatedCluster, time: Duration) {
        let inflict = async |length: Duration| {
            let delay = Duration::from_millis(cluster.random_below(DELAY_MS_MAX));
            let (effect, what) = match cluster.random_below(3) {
                0 => (Effect::Slow(delay), format!("is slower by {delay:?}")),
                1 => (Effect::Away, "is away".into()),
                _ => (Effect::LostAnswers, "loses its answers".into()),
            };
            let (number, hits_all_nodes) =
                (cluster.random_below(u64::MAX), cluster.random_below(2) == 0);
            let nodes = if hits_all_nodes { "all nodes" } else { "some nodes" };
            cluster.note(format!("FAULT the journal {what} for {length:?}, for {nodes}"));
            let fault = Arc::new(Fault { number, effect, hits_all_nodes });
            self.store.faults.lock().push(Arc::downgrade(&fault));
            sleep(length).await;
        };
        cluster.disturb_with(time, inflict).await;
    }
}

impl Disturbed {
    async fn pass<T>(&self, request: impl AsyncFnOnce() -> Result<T>) -> Result<T> {
        self.travel(&[Effect::Away]).await?;
        let answer = request().await;
        self.travel(&[Effect::Away, Effect::LostAnswers]).await.and(answer)
    }

    /// Takes as long as one way between this node and the journal does, and fails during the `fatal` faults.
    async fn travel(&self, fatal: &[Effect]) -> Result<()> {
        for effect in self.effects_here() {
            match effect {
                Effect::Slow(delay) => sleep(delay).await,
                _ if fatal.contains(&effect) => {
                    return Err(JournalError::Store(
                        "the simulated journal does not answer".into(),
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Each node of a simulation has a runtime of its own.
    fn effects_here(&self) -> Vec<Effect> {
        let hits = |fault: &Arc<Fault>| {
            let mut hasher = DefaultHasher::new();
            (fault.number, Handle::current().id()).hash(&mut hasher);
            fault.hits_all_nodes || hasher.finish().is_multiple_of(2)
        };
        self.faults
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .filter(hits)
            .map(|fault| fault.effect)
            .collect()
    }
}

impl Store for Disturbed {
    fn has_tables(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(self.pass(async || self.store.has_tables().await))
    }

    fn migrate(&self, script: &'static str) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.pass(async move || self.store.migrate(script).await))
    }

    fn version(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async { self.pass(async || Ok(self.store.version().await)).await.ok()? })
    }

    fn read(&self, query: Statement) -> BoxFuture<'_, Result<Vec<Row>>> {
        Box::pin(self.pass(async || self.store.read(query).await))
    }

    fn write(&self, batch: Arc<Batch>) -> BoxFuture<'_, Result<Written>> {
        Box::pin(self.pass(async || self.store.write(batch).await))
    }
}

impl fmt::Debug for UnreliableJournal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Unreliable{:?}", self.journal)
    }
}
