//! GPU memory and computation for actors.
//!
//! An actor that demands a device has a [`Queue`], which provides the granted amount of device
//! memory and executes one operation after another. The actor keeps its data there in [`Buffer`]s,
//! which are matrices. Without a GPU, the CPU serves as a device.
//!
//! ```text
//! actor on a thread of its own ── Queue ── Device ── Cpu          main memory; what the others must agree with
//!                                   │         ├───── Cuda         a GPU, with feature `cuda`
//!                                   Buffer    └───── FaultDevice  any of them, and faults as ordered
//! ```
//!
//! Invariants:
//! - **DV-1** The buffers of a queue never exceed the granted memory. An allocation beyond it is
//!   refused and changes nothing.
//! - **DV-2** Dropping a buffer frees its memory, however the actor ends.
//! - **DV-3** Shapes, types, rows and owners are checked before an operation reaches a device, in
//!   the same way for every device.
//! - **DV-4** A run that loses its device ends with [`Exit::DeviceLost`](mobula_actors::Exit), if
//!   its handler returns the error.
//! - **DV-5** A lent matrix is kept until there is no [`DeviceRef`] to it any more, or the run of
//!   its owner ends. After that the handle is refused.
//! - **DV-6** A sum over several actors is bit-identical to the sequential sum.
//! - **DV-7** A matrix is not changed while another actor [uses](Queue::near) it in place.
//!
//! ```
//! use mobula::device::{Buffer, Queue};
//! use mobula::prelude::*;
//!
//! /// Finds the rows of a table that are most similar to a query.
//! struct Similar { queue: Queue, table: Buffer }
//! enum SimilarMsg { To([f32; 2], Reply<Option<u32>>) }
//!
//! impl Actor for Similar {
//!     type Args = ();
//!     type Msg = SimilarMsg;
//!     const RUN: Run = Run::Thread;
//!
//!     async fn start(_: (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
//!         let mut queue = Queue::of(ctx)?;
//!         let table = queue.upload([3, 2], &[1.0_f32, 0.0, 0.0, 1.0, 0.7, 0.7])?;
//!         Ok(Similar { queue, table })
//!     }
//!
//!     async fn handle(&mut self, msg: SimilarMsg, _: &mut Context<Self>) -> Result<(), Fault> {
//!         let SimilarMsg::To(row, reply) = msg;
//!         let query = self.queue.upload([1, 2], &row)?;
//!         let best = self.queue.top_k(&self.table, &query, 1)?;
//!         reply.send(best[0].first().map(|best| best.row));
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() {
//! let node = Node::local();
//! let needs = Demand::device(0.25).vram(1 << 20).prefer(DeviceKind::Cuda);
//! let similar = node.spawn(Similar::spec(()).needs(needs)).await.unwrap();
//! assert_eq!(similar.call(|reply| SimilarMsg::To([0.1, 0.9], reply)).await, Ok(Some(1)));
//! # node.stop().await;
//! # }
//! ```
//!
//! Operations block their thread until they are done, so run such actors on a thread of their own,
//! or in a child process. An error that corrupts the context of a GPU can be cured only by a new
//! process, so actors that use a GPU should run in one. With
//! `spec.process_of(Program::this().shared("scorers"))`, all actors of a group on one GPU share a
//! process and thereby one context, which takes hundreds of MB. With `spec.process()`, an actor has
//! a process that no other actor can affect. When a process ends, the device memory of its actors
//! is freed. Matrices that such actors lend can be read from everywhere, as usual.

mod best;
mod buffer;
mod collective;
mod cpu;
#[cfg(feature = "cuda")]
mod cuda;
mod error;
mod fault;
mod gemm;
mod kernel;
mod loans;
mod memory_grant;
mod near;
mod queue;
mod reference;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::fmt;

use mobula_actors::demand::{DeviceKind, DeviceShare};

pub use best::{Best, Scored};
pub use buffer::{Buffer, DType, Element, Memory};
pub use collective::{all_reduce, broadcast};
pub use cpu::Cpu;
#[cfg(feature = "cuda")]
pub use cuda::{Ceiling, Cuda, Gpu, gpus};
#[cfg(all(feature = "cuda", feature = "process"))]
pub(crate) use cuda::{examine_driver, gpus_of_any_age, pci_numbers, uuid_of};
pub use error::{DeviceError, LoanError};
pub use fault::{FaultDevice, Faults, Injected};
pub use kernel::{Kernel, KernelSpec, Matrix, OnCpu, RELU};
pub use loans::{LoanMsg, Loans};
pub use queue::Queue;
pub use reference::DeviceRef;

/// The operations that a [`Queue`] needs from a device. All arguments have been checked: they match
/// each other and the memory that they refer to.
///
/// # Examples
///
/// ```
/// use mobula::device::{Cpu, Device};
/// use mobula::prelude::*;
///
/// assert_eq!((Cpu.kind(), Cpu.name()), (DeviceKind::Cpu, "cpu".to_owned()));
/// ```
pub trait Device: fmt::Debug + Send + Sync {
    /// What it is.
    fn kind(&self) -> DeviceKind;

    /// The name of the device.
    fn name(&self) -> String;

    /// The number of bytes of scores that [`Queue::top_k`] computes at a time, if the grant allows.
    fn tile_bytes(&self) -> usize;

    /// Allocates this many bytes, filled with zeros.
    ///
    /// # Errors
    /// [`DeviceError::Full`] if the device has less free memory, whatever was granted.
    fn allocate(&mut self, bytes: usize) -> Result<Memory, DeviceError>;

    /// Copies `from` into the memory at offset `at`, and returns when that is done.
    ///
    /// # Errors
    /// The device has failed, or refuses.
    fn write(&mut self, to: &mut Memory, at: usize, from: &[u8]) -> Result<(), DeviceError>;

    /// Copies from the memory at offset `at`, after all earlier operations are done.
    ///
    /// # Errors
    /// The device has failed, or refuses, be it an operation before this one.
    fn read(&self, from: &Memory, at: usize, to: &mut [u8]) -> Result<(), DeviceError>;

    /// Writes the dot product of each row of `a` with each row of `b` to `to`, a row for each of `a`.
    ///
    /// # Errors
    /// The device has failed, or refuses.
    fn product(
        &mut self,
        dtype: DType,
        a: Rows<'_>,
        b: Rows<'_>,
        to: &mut Memory,
    ) -> Result<(), DeviceError>;

    /// Offers the `f32` of `scores` to `best`, a row of `columns` to each. The first column is the
    /// table's row `first`. What cannot be among the best need not be offered.
    ///
    /// # Errors
    /// The device has failed, or refuses.
    fn select(
        &mut self,
        scores: &Memory,
        columns: usize,
        first: u32,
        best: &mut [Best],
    ) -> Result<(), DeviceError>;

    /// Makes a kernel ready, of its `cuda` form if this is a GPU.
    ///
    /// # Errors
    /// [`DeviceError::Kernel`] or [`DeviceError::Missing`], as [`Queue::kernel`].
    fn compile(&mut self, name: &str, cuda: Option<&str>) -> Result<Code, DeviceError>;

    /// Has a kernel write to `to`.
    ///
    /// # Errors
    /// The device has failed, or refuses.
    fn run(&mut self, launch: &Launch<'_>, to: &mut Memory) -> Result<(), DeviceError>;

    /// Whether the device can access this memory, which another queue in this process has
    /// allocated.
    fn reaches(&self, memory: &Memory) -> bool;

    /// Waits for all earlier operations on the device by queues in this process.
    ///
    /// # Errors
    /// The device has failed.
    fn settle(&self) -> Result<(), DeviceError>;
}

/// A kernel as compiled by a device.
pub type Code = Box<dyn Any + Send + Sync>;

/// The arguments of a kernel run, except for the matrix to write.
#[expect(missing_debug_implementations, reason = "code has nothing to show")]
pub struct Launch<'a> {
    /// The result of [`Device::compile`].
    pub code: &'a Code,
    /// The matrices that it reads.
    pub from: &'a [Rows<'a>],
    /// Rows and columns of the one that it writes.
    pub shape: [usize; 2],
    /// Its form for main memory: takes the bytes of all `from`, and then those of the other.
    pub cpu: &'a dyn Fn(&[&[u8]], &mut [u8]),
}

/// A range of consecutive rows of a matrix.
#[derive(Clone, Copy)]
pub struct Rows<'a> {
    /// Where the matrix is.
    pub memory: &'a Memory,
    /// The first of the rows.
    pub first: usize,
    /// How many there are.
    pub count: usize,
    /// Elements of a row.
    pub columns: usize,
}

impl Rows<'_> {
    /// The elements that they are, counted from the matrix's first.
    #[must_use]
    pub fn elements(&self) -> std::ops::Range<usize> {
        self.first * self.columns..(self.first + self.count) * self.columns
    }
}

impl fmt::Debug for Rows<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rows({} of {} from {})", self.count, self.columns, self.first)
    }
}

/// Opens the device that an actor has a share of.
///
/// # Errors
/// [`DeviceError::Missing`]: it does not exist, or this program was built without support for it.
pub fn open(share: &DeviceShare) -> Result<Box<dyn Device>, DeviceError> {
    match share.kind {
        DeviceKind::Cpu => Ok(Box::new(Cpu)),
        DeviceKind::Cuda => open_cuda(share.ordinal),
    }
}

#[cfg(feature = "cuda")]
fn open_cuda(ordinal: u32) -> Result<Box<dyn Device>, DeviceError> {
    Ok(Box::new(Cuda::open(ordinal)?))
}

#[cfg(not(feature = "cuda"))]
fn open_cuda(_: u32) -> Result<Box<dyn Device>, DeviceError> {
    Err(DeviceError::Missing("this program was built without the feature `cuda`".into()))
}
