//! Matrices that an actor lends to others: the owner's side.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, Range};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mobula_actors::{Actor, ActorRef, Context, Reply, protocol};
use serde::{Deserialize, Serialize};

use super::buffer::Buffer;
use super::collective::add;
use super::error::{DeviceError, LoanError};
use super::near::{LentBuffer, LentBuffers};
use super::queue::{Queue, place, same};
use super::reference::DeviceRef;
use crate::store::{Content, OBJECT_TIMEOUT_DEFAULT, ObjectRef, Store, WriteBuffer};

/// The matrices that an actor lends to others during one run.
///
/// ```
/// use mobula::device::{DeviceRef, LoanMsg, Loans, Queue};
/// use mobula::prelude::*;
///
/// struct Owner { queue: Queue, loans: Loans }
/// enum OwnerMsg { Table(Reply<DeviceRef>), Loan(LoanMsg) }
///
/// impl Actor for Owner {
///     type Args = ();
///     type Msg = OwnerMsg;
///     const RUN: Run = Run::Thread;
///
///     async fn start(_: (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
///         Ok(Owner { queue: Queue::of(ctx)?, loans: Loans::new(ctx, OwnerMsg::Loan)? })
///     }
///
///     async fn handle(&mut self, msg: OwnerMsg, _: &mut Context<Self>) -> Result<(), Fault> {
///         match msg {
///             OwnerMsg::Table(reply) => {
///                 let table = self.queue.upload([2, 2], &[1.0_f32, 2.0, 3.0, 4.0])?;
///                 reply.send(self.loans.lend(table));
///             }
///             OwnerMsg::Loan(asked) => self.loans.answer(asked, &mut self.queue).await?,
///         }
///         Ok(())
///     }
/// }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::local();
/// let owner = node.spawn(Owner::spec(()).needs(Demand::device(0.25).vram(1 << 10))).await?;
/// let table = owner.call(OwnerMsg::Table).await?;
/// assert_eq!(table.slice(1..2)?.read::<f32>().await?, [3.0, 4.0]);
/// # node.stop().await;
/// # Ok(())
/// # }
/// ```
pub struct Loans {
    store: Store,
    /// The address for requests of borrowers. It is valid for this run only.
    port: Arc<ActorRef<LoanMsg>>,
    lent_buffers: Arc<LentBuffers>,
    /// Tells what this run lends from what others do.
    run: u64,
    lent: BTreeMap<u64, Arc<LentBuffer>>,
}

/// A request of a borrower, to be passed to [`Loans::answer`].
#[derive(Debug, Serialize, Deserialize)]
pub struct LoanMsg(pub(super) Ask);
protocol!(LoanMsg = "mobula.loans/1", cold);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Ask {
    Read {
        number: u64,
        rows: Range<usize>,
        reply: Reply<Result<ObjectRef, LoanError>>,
    },
    Write {
        number: u64,
        rows: Range<usize>,
        values: ObjectRef,
        reply: Reply<Result<(), LoanError>>,
    },
    /// Adds the rows to a sum, and gives the new one back.
    Add {
        number: u64,
        rows: Range<usize>,
        sum: ObjectRef,
        reply: Reply<Result<ObjectRef, LoanError>>,
    },
    /// Nobody holds it any more. Only the store of the owner's node says so.
    #[serde(skip)]
    Returned(u64),
}

impl Loans {
    /// Creates an empty set. Requests of borrowers arrive as messages of the actor, which `map`
    /// creates: pass a variant that contains a [`LoanMsg`].
    ///
    /// # Errors
    /// [`LoanError::Refused`]: the actor belongs to no node, so there is no store.
    pub fn new<A: Actor>(
        ctx: &mut Context<A>,
        map: impl FnMut(LoanMsg) -> A::Msg + Send + 'static,
    ) -> Result<Self, LoanError> {
        let none = "an actor that belongs to no node cannot lend device memory: start it on a node";
        let store = Store::of(ctx.engine()).ok_or_else(|| LoanError::Refused(none.into()))?;
        let (port, lent_buffers) = (Arc::new(ctx.port(map)), ctx.engine().common());
        Ok(Self {
            store,
            port,
            lent_buffers,
            run: LentBuffers::random_number(),
            lent: BTreeMap::new(),
        })
    }

    /// Lends a matrix. It is kept as long as the handle or a clone of it exists (DV-5).
    pub fn lend(&mut self, buffer: Buffer) -> DeviceRef {
        // A request names only this number, so nobody without the handle must be able to guess it.
        let number = LentBuffers::random_number();
        let end = LeaseGuard { number, port: Arc::downgrade(&self.port) };
        let lease = self.store.enter(0, Content::External(Bytes::from_owner(end)));
        let (dtype, [rows, columns]) = (buffer.dtype(), buffer.shape());
        self.lent.insert(number, self.lent_buffers.put((self.run, number), buffer));
        let (owner, run) = (ActorRef::clone(&self.port), self.run);
        DeviceRef { owner, run, number, dtype, rows: 0..rows, columns, lease }
    }

    /// The whole matrix of a handle, without a copy. `None` if this run did not lend it.
    #[must_use]
    pub fn get(&self, handle: &DeviceRef) -> Option<impl Deref<Target = Buffer> + '_> {
        self.lent.get(&handle.number).filter(|_| handle.run == self.run).map(|lent| lent.read())
    }

    /// Performs a request of a borrower, and answers it. This may wait until the store has memory
    /// for the values, or until they arrive from another node, for at most a minute.
    ///
    /// # Errors
    /// [`DeviceError::Lost`], and no other: return it, and the run ends (DV-4).
    pub async fn answer(&mut self, asked: LoanMsg, queue: &mut Queue) -> Result<(), DeviceError> {
        match asked.0 {
            Ask::Returned(number) => {
                self.lent.remove(&number);
                Ok(())
            }
            Ask::Read { number, rows, reply } => {
                answer(reply, self.read(number, &rows, queue).await)
            }
            Ask::Write { number, rows, values, reply } => {
                answer(reply, self.write(number, &rows, &values, queue).await)
            }
            Ask::Add { number, rows, sum, reply } => {
                answer(reply, self.add(number, &rows, &sum, queue).await)
            }
        }
    }

    async fn read(
        &self,
        number: u64,
        rows: &Range<usize>,
        queue: &Queue,
    ) -> Result<ObjectRef, LoanError> {
        Ok(self.store.publish(self.read_rows(number, rows, queue).await?).await?)
    }

    /// The values of some rows, to be published.
    async fn read_rows(
        &self,
        number: u64,
        rows: &Range<usize>,
        queue: &Queue,
    ) -> Result<WriteBuffer, LoanError> {
        let lent = self.lent.get(&number).ok_or(LoanError::Stale)?;
        let bytes = place(&lent.read(), rows)?.len() as u64;
        let mut values = self.store.allocate(bytes, OBJECT_TIMEOUT_DEFAULT).await?;
        queue.read_bytes(&lent.read(), rows, values.bytes_mut())?;
        Ok(values)
    }

    async fn add(
        &self,
        number: u64,
        rows: &Range<usize>,
        sum: &ObjectRef,
        queue: &Queue,
    ) -> Result<ObjectRef, LoanError> {
        let sum = sum.get().await?;
        let mut values = self.read_rows(number, rows, queue).await?;
        let dtype = self.lent.get(&number).ok_or(LoanError::Stale)?.read().dtype();
        same("bytes", values.bytes_mut().len(), sum.len())?;
        add(dtype, &sum, values.bytes_mut());
        Ok(self.store.publish(values).await?)
    }

    async fn write(
        &self,
        number: u64,
        rows: &Range<usize>,
        values: &ObjectRef,
        queue: &mut Queue,
    ) -> Result<(), LoanError> {
        let lent = self.lent.get(&number).ok_or(LoanError::Stale)?;
        let values = values.get().await?;
        Ok(queue.write_bytes(&mut lent.write(), rows, &values)?)
    }
}

/// Answers a holder. The loss of the device is also the owner's.
fn answer<T: Send + 'static>(
    reply: Reply<Result<T, LoanError>>,
    done: Result<T, LoanError>,
) -> Result<(), DeviceError> {
    let lost = match &done {
        Err(LoanError::Device(lost @ DeviceError::Lost(_))) => Err(lost.clone()),
        _ => Ok(()),
    };
    reply.send(done.map_err(LoanError::told));
    lost
}

impl fmt::Debug for Loans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Loans({})", self.lent.len())
    }
}

/// The content of a lease. Dropping it notifies the owner that there is no handle any more.
struct LeaseGuard {
    number: u64,
    /// Weak: a lease that others hold must not keep a node that has stopped.
    port: Weak<ActorRef<LoanMsg>>,
}

impl AsRef<[u8]> for LeaseGuard {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        if let Some(port) = self.port.upgrade() {
            port.notify(LoanMsg(Ask::Returned(self.number)));
        }
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::{NodeId, PeerKey};
    use mobula_actors::{Engine, Fault};
    use tokio::runtime::Handle;
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;
    use crate::device::Cpu;
    use crate::store::StoreConfig;

    /// Lends two matrices when it starts.
    struct Lender(Queue, Loans);

    impl Actor for Lender {
        type Args = UnboundedSender<DeviceRef>;
        type Msg = LoanMsg;

        async fn start(handles: Self::Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
            let mut queue = Queue::new(Box::new(Cpu), 1 << 10);
            let mut loans = Loans::new(ctx, |request| request)?;
            for value in [1.0_f32, 2.0] {
                handles.send(loans.lend(queue.upload([1, 1], &[value])?)).unwrap();
            }
            Ok(Self(queue, loans))
        }

        async fn handle(&mut self, request: LoanMsg, _: &mut Context<Self>) -> Result<(), Fault> {
            Ok(self.1.answer(request, &mut self.0).await?)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_handle_of_one_matrix_does_not_lead_to_the_next() {
        let engine = Engine::new(1, Handle::current());
        let node = NodeId { key: PeerKey([1; 32]), boot: 1 };
        Store::new(node, &StoreConfig::default(), Handle::current()).unwrap().serve(&engine);
        let (sender, mut handles) = unbounded_channel();
        let _lender = engine.spawn(Lender::spec(sender).on_thread()).await.unwrap();
        let (first, second) = (handles.recv().await.unwrap(), handles.recv().await.unwrap());

        let guessed = DeviceRef { number: first.number.wrapping_add(1), ..first };
        assert!(matches!(guessed.read::<f32>().await, Err(LoanError::Stale)));
        assert_eq!(second.read::<f32>().await.unwrap(), [2.0]);
    }
}
