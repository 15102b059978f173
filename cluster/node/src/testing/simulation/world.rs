//! The machines of a simulation, and the loop that runs them in virtual time.
//!
//! Each machine is a tokio runtime without threads or sockets. In a round, the network delivers what is due, each
//! machine runs until all its tasks wait, and the clock advances. No time passes while a task runs.
//!
//! Invariant **WO-1**: every choice comes from the seed, so a seed gives the same packets at the same times.

use std::cell::RefCell;
use std::fmt;
use std::future::pending;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use mobula_decisions::machine::Rng;
use mobula_decisions::placement::Capacity;
use mobula_net::MemoryNetwork;
use mobula_platform::simulated::{Time, set_randomness, set_time};
use mobula_resources::store::StoreConfig;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;

use super::blocking::BlockingWork;
use crate::testing::hosts::{Host, Lasting, Site};
use crate::{Node, NodeBuilder, OnFenced};

/// The longest step of the clock, and so the most by which a timer is late.
const STEP_MS_MAX: u64 = 10;
/// What the clocks show at the start. Code may look a while into the past.
const START: Time =
    Time { monotonic: Duration::from_hours(240), unix: Duration::from_secs(1_800_000_000) };

pub(super) struct World {
    pub(super) network: MemoryNetwork,
    /// Other threads can read it, to see that the simulation advances.
    elapsed_ms: Arc<AtomicU64>,
    machines: Mutex<Vec<Arc<Machine>>>,
    /// What the monotonic clock shows at the start. Some crates, such as fastrand, seed themselves from it.
    start: Duration,
    /// The number of nodes that were started.
    started: AtomicU64,
}

pub(super) struct Machine {
    pub(super) name: String,
    runtime: Runtime,
    blocking_work: Arc<BlockingWork>,
    /// Notified when the runtime has nothing to do.
    idle: Arc<Notify>,
    /// The machine ends when its [`Seat`] is dropped, and is paused while a clone of the other exists.
    seat: Weak<()>,
    pauses: Arc<()>,
    /// By how much its wall clock is ahead.
    pub(super) clock_error_ms: AtomicI64,
}

/// What the cluster holds of a machine.
struct Seat {
    machine: Weak<Machine>,
    runtime: Handle,
    _alive: Arc<()>,
}

thread_local! {
    static CHANCE: RefCell<Rng> = RefCell::new(Rng::new(0));
}

/// Draws a number below `end` from the seed.
pub(super) fn random_below(end: u64) -> u64 {
    CHANCE.with_borrow_mut(|rng| rng.below(end))
}

impl World {
    /// Takes over the clocks and the randomness of this thread, which must be new.
    pub(super) fn begin(seed: u64, elapsed_ms: Arc<AtomicU64>) -> Arc<Self> {
        CHANCE.set(Rng::new(seed));
        set_randomness(|| CHANCE.with_borrow_mut(Rng::next_u64));
        let start = START.monotonic + Duration::from_nanos(random_below(1_000_000_000));
        set_time(Time { monotonic: start, ..START });
        let is_virtual = SystemTime::now() == SystemTime::UNIX_EPOCH + START.unix;
        assert!(is_virtual, "a simulation needs Linux: on this system, use `Cluster::new`");
        let (machines, started) = Default::default();
        Arc::new(Self {
            network: MemoryNetwork::new(latency),
            elapsed_ms,
            machines,
            start,
            started,
        })
    }

    /// Runs all machines until `test` has ended on one of its own. Returns false if it could not go on.
    pub(super) fn run(&self, test: impl Future<Output = ()>, may_go_on: impl Fn() -> bool) -> bool {
        let (own, mut test) = (Machine::new("test".into(), Weak::new()), pin!(test));
        while may_go_on() {
            self.network.deliver();
            if self.run_machine(&own, test.as_mut()) {
                return true;
            }
            let mut machines = self.living_machines();
            while !machines.is_empty() {
                let machine = machines.swap_remove(random_below(machines.len() as u64) as usize);
                if Arc::strong_count(&machine.pauses) == 1 {
                    self.run_machine(&machine, pin!(pending()));
                }
            }
            self.advance_clock();
        }
        false
    }

    pub(super) fn elapsed(&self) -> Duration {
        Duration::from_millis(self.elapsed_ms.load(Ordering::Relaxed))
    }

    /// Returns the machine of a runtime, unless it has ended or is that of the test.
    pub(super) fn machine_of(&self, runtime: &Handle) -> Option<Arc<Machine>> {
        self.machines.lock().iter().find(|it| it.runtime.handle().id() == runtime.id()).cloned()
    }

    /// Drops the machines that have ended, and returns the others.
    fn living_machines(&self) -> Vec<Arc<Machine>> {
        let mut machines = self.machines.lock();
        let ended = Vec::from_iter(machines.extract_if(.., |it| it.seat.strong_count() == 0));
        let living = machines.clone();
        // Their tasks may log while they are dropped, which needs the list.
        drop(machines);
        drop(ended);
        living
    }

    /// Runs a machine until it is idle, and returns whether `work` has ended meanwhile.
    fn run_machine(&self, machine: &Machine, work: Pin<&mut dyn Future<Output = ()>>) -> bool {
        self.set_clocks(machine.clock_error_ms.load(Ordering::Relaxed));
        let until_idle = async {
            // This makes the runtime look at its timers.
            tokio::task::yield_now().await;
            machine.idle.notified().await;
        };
        let has_ended = machine.runtime.block_on(async {
            tokio::select! {
                biased;
                () = work => true,
                () = until_idle => false,
            }
        });
        machine.blocking_work.finish();
        has_ended
    }

    fn advance_clock(&self) {
        let until_arrival = self.network.next_arrival().map(|due| due - Instant::now());
        let step_ms_max = until_arrival.map_or(u64::MAX, |time| time.as_millis().max(1) as u64);
        let step_ms = (1 + random_below(STEP_MS_MAX)).min(step_ms_max);
        self.elapsed_ms.fetch_add(step_ms, Ordering::Relaxed);
        self.set_clocks(0);
    }

    fn set_clocks(&self, error_ms: i64) {
        let unix_ms = (START.unix + self.elapsed()).as_millis() as u64;
        let unix = Duration::from_millis(unix_ms.saturating_add_signed(error_ms));
        set_time(Time { monotonic: self.start + self.elapsed(), unix });
    }
}

/// Most packets take a moment, and a few wait behind other traffic.
fn latency() -> Duration {
    let ms_max = if random_below(100) == 0 { 50 } else { 3 };
    Duration::from_millis(1 + random_below(ms_max))
}

impl Machine {
    fn new(name: String, seat: Weak<()>) -> Self {
        let idle = Arc::<Notify>::default();
        let parked = idle.clone();
        let mut builder = Builder::new_current_thread();
        let blocking_work = BlockingWork::of(&mut builder);
        let runtime = builder
            .enable_time()
            .on_thread_park(move || parked.notify_one())
            .build()
            .unwrap_or_else(|error| panic!("there is no runtime for a node: {error}"));
        Self {
            name,
            runtime,
            blocking_work,
            idle,
            seat,
            pauses: Arc::default(),
            clock_error_ms: 0.into(),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.blocking_work.finish();
        self.blocking_work.release_all();
    }
}

impl Site for World {
    fn new_host(&self) -> Box<dyn Host> {
        let (number, alive) = (self.started.fetch_add(1, Ordering::Relaxed) + 1, Arc::default());
        let machine = Arc::new(Machine::new(format!("node {number}"), Arc::downgrade(&alive)));
        let runtime = machine.runtime.handle().clone();
        let seat = Seat { machine: Arc::downgrade(&machine), runtime, _alive: alive };
        self.machines.lock().push(machine);
        Box::new(seat)
    }

    /// The capacity is fixed, so that a seed gives the same run on every computer.
    fn equip(&self, mut builder: NodeBuilder) -> NodeBuilder {
        builder.memory_network = Some(self.network.clone());
        builder.shares_runtime = true;
        let capacity = Capacity {
            cpu_milli: 8_000,
            memory_bytes: 32 << 30,
            actors: 1_000_000,
            ..Capacity::default()
        };
        builder.capacity(capacity).store(StoreConfig::default().private())
    }

    /// All machines share one address, and one process, which a node that rejoins would start again.
    fn configure(
        &self,
        builder: NodeBuilder,
        program: &dyn Fn(NodeBuilder) -> NodeBuilder,
    ) -> NodeBuilder {
        let listen = builder.listen.clone();
        let mut builder = program(builder).on_fenced(OnFenced::StayOut);
        builder.listen = listen;
        builder
    }

    fn checks_rights(&self) -> bool {
        false
    }
}

impl Host for Seat {
    fn runtime(&self) -> Handle {
        self.runtime.clone()
    }

    fn pause(&self, _: &Node) -> Lasting {
        Box::new(self.machine.upgrade().map(|machine| machine.pauses.clone()))
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "World({:?})", self.elapsed())
    }
}
