//! Sends values to a Python process, and keeps what the process refers to by id.

use std::collections::HashMap;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes};
use foldhash::fast::RandomState;
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{PendingChange, yield_turn};
use mobula_node::topics::TopicError;
use mobula_node::topics::internals::Publication;
use mobula_resources::store::{ObjectError, SMALL_BYTES_MAX, Secret, SharedBlock, Store};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::frames::Notice;
use super::socket::Sender;
use crate::error::TaskError;
use crate::owner::Owner;
use crate::owner::caller::Farewell;
use crate::owner::handle::Handle;
use crate::protocol::AttemptId;
use crate::value::{Token, Value};

/// Ids from here on are chosen by the node, those below by the process.
const FIRST_NODE_ID: u64 = 1 << 63;

pub(crate) struct Outbox {
    pub(crate) owner: Arc<Owner>,
    pub(crate) handles: Mutex<HashMap<u64, Handle, RandomState>>,
    pub(crate) loans: Mutex<HashMap<u64, Loan, RandomState>>,
    /// The actor that lives in the process.
    pub(crate) actor: OnceLock<ActorId>,
    /// If that is attached, the node that has created it, and its secret.
    pub(crate) creator: OnceLock<(NodeId, Secret)>,
    /// Stays empty if the process dies.
    pub(crate) farewell: Arc<OnceLock<Farewell>>,
    /// What an actor has published before its change is stored. That of a key has the attempt of its call.
    publications: Mutex<Vec<(AttemptId, Publication)>>,
    next_id: AtomicU64,
    unsent: Mutex<Vec<u8>>,
    filled: Notify,
    /// Notified each time the socket has taken a batch.
    pub(crate) written: Notify,
}

/// A value in the memory of this node.
pub(crate) struct Loaded {
    /// The data, unless it is lent.
    bytes: Bytes,
    loan: Option<Loan>,
    tokens: Vec<Token>,
}

/// Shared memory that the process reads. It can be reused once this is dropped.
pub(crate) struct Loan(Option<SharedBlock>);

impl Outbox {
    /// Keeps a message until the state of its actor arrives. `call` is 0 unless that is a key.
    pub(crate) fn hold_publication(
        &self,
        call: AttemptId,
        publication: Publication,
    ) -> Result<(), TopicError> {
        let mut publications = self.publications.lock();
        if publications.len() >= PendingChange::WAITING_MAX {
            return Err(TopicError::Full(None));
        }
        publications.push((call, publication));
        Ok(())
    }

    pub(crate) fn take_publications(&self, call: AttemptId) -> Vec<Publication> {
        let mut publications = self.publications.lock();
        let taken = publications.extract_if(.., |(by, _)| *by == call);
        taken.map(|(_, publication)| publication).collect()
    }

    pub(crate) fn new(owner: Arc<Owner>) -> Arc<Self> {
        Arc::new(Self {
            owner,
            handles: Mutex::default(),
            loans: Mutex::default(),
            actor: OnceLock::new(),
            creator: OnceLock::new(),
            farewell: Arc::default(),
            publications: Mutex::default(),
            next_id: AtomicU64::new(FIRST_NODE_ID),
            unsent: Mutex::default(),
            filled: Notify::new(),
            written: Notify::new(),
        })
    }

    pub(crate) fn send(&self, notice: Notice, id: u64, values: impl IntoIterator<Item = Loaded>) {
        let mut body = Vec::new();
        values.into_iter().for_each(|value| self.encode(value, &mut body));
        put_frame(&mut self.unsent.lock(), notice, id, &body);
        self.filled.notify_one();
    }

    pub(crate) fn answer(&self, id: u64, answer: Result<Loaded, TaskError>) {
        match answer {
            Ok(value) => self.send(Notice::Value, id, [value]),
            Err(TaskError::Raised(pickle)) => self.send(Notice::Raised, id, [Loaded::new(pickle)]),
            Err(error) => self.send(Notice::Error, id, [Loaded::new(describe(&error))]),
        }
    }

    /// Writes until the socket fails.
    pub(crate) async fn write_to(self: Arc<Self>, socket: Sender) {
        loop {
            self.filled.notified().await;
            // Lets the other runnable tasks add their frames to this write.
            yield_turn().await;
            let batch = std::mem::take(&mut *self.unsent.lock());
            if socket.write_all(&batch).await.is_err() {
                return;
            }
            self.written.notify_waiters();
        }
    }

    fn encode(&self, value: Loaded, body: &mut Vec<u8>) {
        let references = value.tokens.iter().map(|token| {
            let id = self.next_id.fetch_add(1, Ordering::Relaxed);
            self.handles.lock().insert(id, self.owner.import(token));
            id
        });
        let references: Vec<u64> = references.collect();
        let Some(loan) = value.loan else { return put_value(body, 0, &references, &value.bytes) };
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        put_value(body, id, &references, &loan.place());
        self.loans.lock().insert(id, loan);
    }
}

impl Loaded {
    pub(crate) fn new(bytes: impl Into<Bytes>) -> Self {
        Self { bytes: bytes.into(), loan: None, tokens: Vec::new() }
    }

    pub(crate) async fn load(store: &Store, value: Value) -> Result<Self, ObjectError> {
        let bytes = value.read().await?;
        let Some(object) = value.object().filter(|_| bytes.len() > SMALL_BYTES_MAX) else {
            return Ok(Self { bytes, loan: None, tokens: value.tokens });
        };
        let mut block = store.lend(object.id()).await;
        if block.is_none() {
            // The memory belongs to another node of this host, and cannot be passed on.
            let copy = store.put(bytes).await?;
            block = Some(store.lend(copy.id()).await.ok_or(ObjectError::Stopped)?);
        }
        Ok(Self { bytes: Bytes::new(), loan: Some(Loan(block)), tokens: value.tokens })
    }
}

impl Loan {
    /// Process id, descriptor, offset and length, with which Python opens the memory.
    fn place(&self) -> Vec<u8> {
        let place = self.0.as_ref().and_then(SharedBlock::place);
        let numbers = place.map(|(descriptor, offset, length)| {
            [std::process::id().into(), descriptor.as_raw_fd() as u64, offset, length as u64]
        });
        numbers.into_iter().flatten().flat_map(u64::to_le_bytes).collect()
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Some(block) = self.0.take() {
            block.give_back();
        }
    }
}

pub(crate) fn put_frame(out: &mut Vec<u8>, notice: Notice, id: u64, body: &[u8]) {
    out.put_u8(notice as u8);
    out.put_u64_le(id);
    out.put_u64_le(body.len() as u64);
    out.put_slice(body);
}

/// With a `loan` other than 0, `bytes` is the place of the data.
pub(crate) fn put_value(body: &mut Vec<u8>, loan: u64, references: &[u64], bytes: &[u8]) {
    body.put_u64_le(loan);
    body.put_u32_le(references.len() as u32);
    body.put_u32_le(bytes.len() as u32);
    references.iter().for_each(|id| body.put_u64_le(*id));
    body.put_slice(bytes);
}

/// The Python exception class for an error, a space, and the message.
fn describe(error: &TaskError) -> String {
    let class = match error {
        TaskError::ActorDied(_) => "ActorDiedError",
        TaskError::Unknown { .. } => "WorkerCrashedError",
        TaskError::Rejected { .. } | TaskError::Full => "UnschedulableError",
        TaskError::Lost(_) => "ObjectLostError",
        TaskError::Object(_) => "ObjectStoreError",
        TaskError::Cancelled => "TaskCancelledError",
        TaskError::Environment(_) => "EnvError",
        _ => "MobulaError",
    };
    // The store names its remedies for users of Rust.
    format!("{class} {error}").replace("`StoreConfig::memory`", "`init(store_memory=...)`").replace(
        "`StoreConfig::spill`",
        "a larger `init(store_memory=...)`, or read with `copy=True`",
    )
}
