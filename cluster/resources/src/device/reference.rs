//! Handles to matrices on devices of other actors.

use std::fmt;
use std::ops::Range;

use bytemuck::cast_slice_mut;
use bytes::Bytes;
use mobula_actors::{ActorRef, CallError, Reply, Why};
use serde::{Deserialize, Serialize};

use super::buffer::{Buffer, DType, Element};
use super::error::{DeviceError, LoanError};
use super::loans::{Ask, LoanMsg};
use super::queue::{Queue, among, same, same_dtype};
use crate::store::{OBJECT_TIMEOUT_DEFAULT, ObjectRef};

/// A handle to a matrix, or to some of its rows, on the device of another actor, which lends it
/// with [`Loans`](super::Loans).
///
/// A handle is small and can be sent in messages. The matrix is kept as long as there is a handle
/// to it on any node, and the run of its owner lasts (DV-5). To read the values, the owner is asked
/// to copy them from its device into the object store of its node, from where they are transferred
/// like an [`ObjectRef`]. An actor in the same node or process can use the matrix [without a
/// copy](Queue::near).
///
/// The owner answers after it has handled its current message. So an owner must not await values of
/// its own matrices: it can use [`Loans::get`](super::Loans::get). Actors in child processes can
/// lend and read too; data sent to a child process is copied twice more, and data sent from one
/// three times.
///
/// # Examples
///
/// ```
/// # use mobula::device::{DeviceRef, LoanMsg, Loans, Queue};
/// # use mobula::prelude::*;
/// # struct Owner { queue: Queue, loans: Loans }
/// # enum OwnerMsg { Table(Reply<DeviceRef>), Loan(LoanMsg) }
/// # impl Actor for Owner {
/// #     type Args = (); type Msg = OwnerMsg; const RUN: Run = Run::Thread;
/// #     async fn start(_: (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
/// #         Ok(Owner { queue: Queue::of(ctx)?, loans: Loans::new(ctx, OwnerMsg::Loan)? })
/// #     }
/// #     async fn handle(&mut self, msg: OwnerMsg, _: &mut Context<Self>) -> Result<(), Fault> {
/// #         match msg {
/// #             OwnerMsg::Table(reply) => {
/// #                 let table = self.queue.upload([2, 2], &[1.0_f32, 2.0, 3.0, 4.0])?;
/// #                 reply.send(self.loans.lend(table));
/// #             }
/// #             OwnerMsg::Loan(asked) => self.loans.answer(asked, &mut self.queue).await?,
/// #         }
/// #         Ok(())
/// #     }
/// # }
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::local();
/// # let owner = node.spawn(Owner::spec(()).needs(Demand::device(0.25).vram(1 << 10))).await?;
/// let table: DeviceRef = owner.call(OwnerMsg::Table).await?;
/// assert_eq!(table.shape(), [2, 2]);
/// assert_eq!(table.slice(1..2)?.read::<f32>().await?, [3.0, 4.0]);
/// # node.stop().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Serialize, Deserialize)]
pub struct DeviceRef {
    /// An address that the owner has for one run only: what an earlier run has lent is nowhere.
    pub(super) owner: ActorRef<LoanMsg>,
    /// Which run that is.
    pub(super) run: u64,
    /// Which of the matrices that this run has lent.
    pub(super) number: u64,
    pub(super) dtype: DType,
    pub(super) rows: Range<usize>,
    pub(super) columns: usize,
    /// An empty object, with which the store detects that no node has a handle any more.
    pub(super) lease: ObjectRef,
}

impl DeviceRef {
    /// What the elements are.
    #[must_use]
    pub fn dtype(&self) -> DType {
        self.dtype
    }

    /// Rows and columns.
    #[must_use]
    pub fn shape(&self) -> [usize; 2] {
        [self.rows.len(), self.columns]
    }

    /// A handle to some of the rows. It keeps the whole matrix.
    ///
    /// # Errors
    /// [`DeviceError::Row`]: there are no such rows.
    pub fn slice(&self, rows: Range<usize>) -> Result<Self, DeviceError> {
        among(&rows, self.rows.len())?;
        let first = self.rows.start;
        Ok(Self { rows: first + rows.start..first + rows.end, ..self.clone() })
    }

    /// Reads the values, row by row.
    ///
    /// # Errors
    /// [`LoanError::Stale`] if the matrix no longer exists, [`DeviceError::DType`] if its elements
    /// are not of type `T`; or the owner did not answer, or the store had no memory, within 30 s.
    pub async fn read<T: Element>(&self) -> Result<Vec<T>, LoanError> {
        self.check(T::DTYPE)?;
        let bytes = self.bytes().await?;
        let mut values = vec![T::zeroed(); bytes.len() / size_of::<T>()];
        cast_slice_mut(&mut values).copy_from_slice(&bytes);
        Ok(values)
    }

    /// Copies the matrix to the caller's own device. To move it, drop the handle afterwards.
    ///
    /// # Errors
    /// As [`read`](Self::read) and [`Queue::upload`].
    pub async fn copy_to(&self, queue: &mut Queue) -> Result<Buffer, LoanError> {
        let bytes = self.bytes().await?;
        Ok(queue.upload_bytes(self.dtype, self.shape(), &bytes)?)
    }

    pub(super) fn check(&self, expected: DType) -> Result<(), DeviceError> {
        same_dtype(expected, self.dtype)
    }

    /// The values as they lie in memory, aligned for nothing.
    pub(super) async fn bytes(&self) -> Result<Bytes, LoanError> {
        let bytes = self.copy().await?.get().await?;
        let elements = self.rows.len().saturating_mul(self.columns);
        same("bytes", elements.saturating_mul(self.dtype.bytes()), bytes.len())?;
        Ok(bytes)
    }

    /// The same as an object.
    pub(super) async fn copy(&self) -> Result<ObjectRef, LoanError> {
        let (number, rows) = (self.number, self.rows.clone());
        self.ask(|reply| Ask::Read { number, rows, reply }).await
    }

    pub(super) async fn ask<T: Send + 'static>(
        &self,
        ask: impl FnOnce(Reply<Result<T, LoanError>>) -> Ask,
    ) -> Result<T, LoanError> {
        let asked = self.owner.call(|reply| LoanMsg(ask(reply)));
        match asked.timeout(OBJECT_TIMEOUT_DEFAULT).await {
            Ok(answer) => answer,
            Err(CallError::Rejected(Why::Stopped | Why::NoRoute)) => Err(LoanError::Stale),
            Err(why) => Err(LoanError::Unanswered(why)),
        }
    }
}

impl fmt::Debug for DeviceRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [rows, columns] = self.shape();
        write!(f, "DeviceRef({:?} {rows} x {columns} of {})", self.dtype, self.owner.id())
    }
}
