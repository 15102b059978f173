//! A small Kafka broker in memory, for tests and benchmarks.
//!
//! It has transactions with fencing, topic ids and leader epochs, and cuts batches off at the size of a
//! fetch. On request it shows what else makes Kafka hard for a client, such as quotas and compaction.
//!
//! It is a single node on loopback without TLS, and a consumer group has one member: the last that has
//! joined. A client may authenticate with OAUTHBEARER, where a token is valid if it begins with `valid`. One
//! that ends with `@` and a time in milliseconds since 1970 expires then.
//!
//! # Examples
//! ```
//! let broker = test_broker::Broker::start()?;
//! broker.create_topic("payments", 4);
//! println!("bootstrap.servers={}", broker.address());
//! # Ok::<(), std::io::Error>(())
//! ```

mod compaction;
mod connection;
mod epochs;
mod groups;
mod hardships;
mod log;
mod records;
mod sasl;
mod topics;
mod transactions;

use std::collections::{BTreeMap, HashMap};
use std::hash::RandomState;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::{fmt, io, thread};

use kafka_protocol::ResponseError;
use parking_lot::{Condvar, Mutex};

pub use crate::hardships::Coordinator;

/// A running broker, which ends when it is dropped.
pub struct Broker(Arc<Shared>);

struct Shared {
    address: SocketAddr,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    topics: BTreeMap<String, Vec<log::Log>>,
    topic_ids: RandomState,
    groups: HashMap<String, groups::Group>,
    /// The producers that have a transactional id.
    producers: HashMap<String, transactions::Producer>,
    last_producer_id: i64,
    hardships: hardships::Hardships,
    /// The tokens with which clients have tried to authenticate.
    tokens: Vec<String>,
    /// The open connections, by the address of their client.
    connections: HashMap<SocketAddr, TcpStream>,
    has_ended: bool,
}

/// A topic and the number of a partition.
type Partition = (String, i32);
type Refusable<T> = Result<T, ResponseError>;

impl Broker {
    /// Starts a broker on a free port.
    ///
    /// # Errors
    /// Fails if it cannot listen on loopback.
    pub fn start() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared { address, state: Mutex::default(), changed: Condvar::new() });
        let broker = Self(shared.clone());
        thread::spawn(move || {
            for socket in listener.incoming().take_while(|_| !shared.state.lock().has_ended) {
                let shared = shared.clone();
                thread::spawn(move || connection::accept(socket?, &shared));
            }
        });
        Ok(broker)
    }

    /// Returns its address as `host:port`.
    #[must_use]
    pub fn address(&self) -> String {
        self.0.address.to_string()
    }

    /// Creates a topic, or changes its number of partitions.
    pub fn create_topic(&self, name: &str, partitions: usize) {
        self.0.change(|state| state.create_topic(name, partitions));
    }

    /// Returns the tokens with which clients have tried to authenticate, in their order.
    #[must_use]
    pub fn tokens(&self) -> Vec<String> {
        self.0.state.lock().tokens.clone()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.0.change(|state| *state = State { has_ended: true, ..State::default() });
        // This wakes the listener, unless it has ended already.
        _ = TcpStream::connect(self.0.address);
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Broker({})", self.0.address)
    }
}

impl Shared {
    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }
}

fn error_code<T>(result: &Refusable<T>) -> i16 {
    result.as_ref().err().map_or(0, ResponseError::code)
}
