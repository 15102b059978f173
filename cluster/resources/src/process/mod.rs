//! Actors that run in child processes, written in any language.
//!
//! A process actor is an ordinary actor of its node, where its mailbox, deadlines, names, monitors
//! and supervisor are. Its state and its handler run in the child process. A crash, a hang or a
//! memory leak there ends only this run of the actor, and its supervisor decides what follows.
//!
//! ```text
//! ActorRef<M> ── mailbox ── Process ── Link ══ socket ══ child: the actor
//!                              │        ├─ calls, credit
//!                              │        ├─ names: whom the child was given
//!                              │        ├─ objects: what is kept for the child
//!                              │        └─ segments: shared memory for payloads
//!                              └ Attendant: signs of life, the end ── Worker: the process, its output
//! ```
//!
//! `docs/internals/process-wire.md` specifies the protocol on the socket, for clients in other languages.
//!
//! Invariants:
//! - **PX-1** A run ends with exactly one exit. It is reported when the process has ended, its
//!   process group is killed and its descriptors are closed, or when the actor has left a process
//!   in which other actors remain.
//! - **PX-2** A failure of a child ends only its own run, and the runs that share its process.
//! - **PX-3** A child can reach only the actors whose references it received.
//! - **PX-4** A child receives at most as many messages at a time as it requested. The others wait
//!   in the mailbox, where the next run finds them.
//! - **PX-5** A child process and its process group end with its node, even if the node is killed.
//! - **PX-6** An object that a child references is kept until the child releases it, or its run
//!   ends.
//! - **PX-7** A port or an actor of the child can be reached from other nodes until it ends, or the
//!   run does.
//! - **PX-8** Actors share a process only if their program, group and device are the same. No actor
//!   joins a process that is about to end.
//! - **PX-9** A process whose actors have a share of GPUs sees only those, unless its program
//!   says otherwise.
//!
//! A Rust actor needs a [`kind!`](mobula_actors::kind), and a `main` function that begins with [`serve`]:
//!
//! ```standalone_crate
//! use mobula::prelude::*;
//! use mobula::process::{self, Hosted, InProcess};
//!
//! #[derive(Serialize, Deserialize)]
//! enum CounterMsg { Add(i64), Get(Reply<i64>) }
//! protocol!(CounterMsg = "shop.counter/1");
//!
//! struct Counter(i64);
//! kind!(Counter = "shop.counter");
//!
//! impl Actor for Counter {
//!     type Args = i64;
//!     type Msg = CounterMsg;
//!     async fn start(n: i64, _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Counter(n)) }
//!     async fn handle(&mut self, msg: CounterMsg, _: &mut Context<Self>) -> Result<(), Fault> {
//!         match msg { CounterMsg::Add(n) => self.0 += n, CounterMsg::Get(reply) => reply.send(self.0) }
//!         Ok(())
//!     }
//! }
//!
//! fn main() {
//!     process::serve(&[Hosted::of::<Counter>()]);
//!     tokio::runtime::Runtime::new().unwrap().block_on(async {
//!         let node = Node::local();
//!         let counter = node.spawn(Counter::spec(5).process()).await.unwrap();
//!         counter.cast(CounterMsg::Add(2)).unwrap();
//!         assert_eq!(counter.call(CounterMsg::Get).await, Ok(7));
//!         node.stop().await;
//!     });
//! }
//! ```
//!
//! # Shared processes
//!
//! Each process that uses a GPU needs hundreds of MB of GPU memory for a context. Actors of a
//! [`shared`](Program::shared) program use one process per group and device. Apart from that they
//! behave as usual: each has its own mailbox, deadlines, monitors and supervisor on the node, and
//! its own socket and threads in the process. The process starts with the first of them and ends
//! with the last.
//!
//! - An actor that stops, fails or panics does not affect the others. Its next run joins the same
//!   process, if that still has other actors.
//! - When the process ends, all runs in it end with the same exit, whatever the cause: a crash, a
//!   kill, lack of memory, a protocol violation, or a hang, be it [in general](Program::hung_after)
//!   or with [one message](Program::message_timeout). The next runs share a new process.
//! - The same applies if one of them ends with
//!   [`Exit::DeviceLost`](mobula_actors::Exit::DeviceLost), because only a new process can replace
//!   a corrupted GPU context.
//! - A killed actor ends when its handler next awaits. If that takes longer than 3 s, the process
//!   is killed, and the other actors end with [`Exit::Hung`](mobula_actors::Exit::Hung). Threads
//!   that an actor started continue until the process ends.
//!
//! # What is enforced
//!
//! A demand for memory ([`Spec::needs`](mobula_actors::Spec::needs)) limits the private memory that
//! the process and its descendants use together. Address space that is only reserved and shared mappings
//! do not count. The node samples the usage up to ten times a second, and kills a process that exceeds
//! it, which ends the run with [`Exit::OutOfMemory`](mobula_actors::Exit::OutOfMemory).
//! Actors in a shared process may together
//! use the sum of their demands; if one of them has no demand, there is no limit. The limit is not
//! lowered when an actor leaves, since the process may still hold its memory. A demand for
//! processor time sets `OMP_NUM_THREADS`, but is not enforced. Processes that a child starts
//! are killed with it and with the node, unless they leave its process group.

mod activity;
mod actor;
mod child;
mod detection;
mod frames;
mod group;
mod kind;
mod launch;
mod link;
mod memory;
mod objects;
mod output;
mod program;
mod reader;
mod references;
/// Internals: no promise of stability.
#[doc(hidden)]
pub mod roster;
mod running;
mod segments;
mod session;
mod socket;
#[cfg(test)]
mod tests;
mod visible;
mod watchdog;
mod worker;

pub use actor::{Process, ProcessArgs};
pub use child::serve;
/// Internals: no promise of stability.
#[doc(hidden)]
pub use detection::{GpuSurvey, offered_gpus, survey_gpus, warn_of_missing_gpus};
pub use detection::{detect_gpus, detect_gpus_of_any_age};
pub use kind::InProcess;
/// Internals: no promise of stability.
#[doc(hidden)]
pub use kind::{host, host_with, hosted, process_kind};
pub use mobula_actors::spawner::Hosted;
pub use program::{Prepared, Program};
pub use running::{ChildProcess, ProcessGroup};

use kind::PROCESS_SUFFIX;

/// Limits and defaults of process actors.
pub mod limits {
    pub use super::frames::FRAME_BYTES_MAX;
    pub use super::link::CALLS_MAX;
    pub use super::objects::OBJECTS_MAX;
    pub use super::program::{FILES_DEFAULT, PYTHON_SILENCE_DEFAULT, SILENCE_DEFAULT};
    pub use super::references::REFERENCES_MAX;
    pub use super::segments::{INLINE_BYTES_MAX, PAYLOAD_BYTES_MAX, SEGMENTS_MAX};
    pub use super::session::CREDIT;
    pub use super::socket::UNREAD_BYTES_MAX;
}
