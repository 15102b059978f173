//! The connection between a node and a child process. It is a [`Carrier`] on both sides, which
//! differ only in the actors that they can refer to.

use std::any::Any;
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mobula_actors::carrier::{Address, Answer, BoxFuture, Carrier, Monitor};
use mobula_actors::id::{NodeId, PeerKey};
use mobula_actors::interchange::{self, AnyRef, Borrowed, Interchange, write};
use mobula_actors::wire::{CallId, Outgoing, Payloads};
use mobula_actors::{CallError, Engine, Exit, Lost, Why};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::sync::Semaphore;

use super::frames::{
    CREDIT, DOWN, Ended, FAILED, FORGET, FRAME_BYTES_MAX, FREE, Frame, Hello, LET_GO, MESSAGE,
    MONITOR, OBJECTS, ProtocolError, REPLY, SEGMENT, SHARED_MEMORY, STOP,
};
use super::objects::Objects;
use super::references::References;
use super::segments::Segments;
use super::socket::Outbox;

/// Open calls of one side to the other.
pub const CALLS_MAX: usize = 65_536;
/// Messages that a side may take at a time at most, whatever it says.
const CREDIT_MAX: usize = 1 << 20;

/// How the two sides of a link are named: each is the first to itself.
const HERE: NodeId = NodeId { key: PeerKey([0; 32]), boot: 1 };
pub(super) const THERE: NodeId = NodeId { key: PeerKey([0; 32]), boot: 2 };

pub(super) struct Link {
    this: Weak<Self>,
    engine: Engine,
    pub(super) out: Outbox,
    pub(super) references: References,
    /// Messages that the other side takes before it says more.
    credit: Semaphore,
    calls: Mutex<Calls>,
    segments: Segments,
    pub(super) objects: Objects,
    /// How often something was read from the other side.
    pub(super) heard: AtomicU64,
}

#[derive(Default)]
struct Calls {
    last: u64,
    pending: HashMap<u64, Arc<dyn Answer>>,
    is_over: bool,
}

impl Link {
    /// A link whose first frame is on its way.
    pub(super) fn new(engine: Engine, references: References, hello: Hello) -> Arc<Self> {
        let link = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            engine,
            out: Outbox::default(),
            references,
            credit: Semaphore::new(0),
            calls: Mutex::default(),
            segments: Segments::default(),
            objects: Objects::default(),
            heard: AtomicU64::new(0),
        });
        link.tell(super::frames::HELLO, 0, &hello);
        link
    }

    pub(super) fn carrier(&self) -> Option<Arc<dyn Carrier>> {
        self.this.upgrade().map(|link| link as Arc<dyn Carrier>)
    }

    /// What the other side said first.
    pub(super) fn greeted(&self, hello: &Hello) -> Result<(), ProtocolError> {
        hello.check()?;
        if hello.features & SHARED_MEMORY != 0 {
            self.segments.turn_on();
        }
        if hello.features & OBJECTS != 0 {
            self.objects.turn_on();
        }
        self.add_credit(u64::from(hello.credit))
    }

    /// Sends a frame with a value in it.
    pub(super) fn tell(&self, kind: u8, number: u64, body: &impl Serialize) {
        match write(body, Vec::new()) {
            Ok(body) => self.out.push(kind, number, &body),
            Err(error) => {
                tracing::error!(target: "mobula::process", kind, error, "cannot encode a frame")
            }
        }
    }

    /// Waits until the other side takes another message. Never, once the link has ended.
    pub(super) async fn spend(&self) {
        match self.credit.acquire().await {
            Ok(permit) => permit.forget(),
            Err(_) => std::future::pending().await,
        }
    }

    /// [`spend`](Self::spend), if that takes no wait.
    pub(super) fn try_spend(&self) -> bool {
        self.credit.try_acquire().map(tokio::sync::SemaphorePermit::forget).is_ok()
    }

    /// Takes back what was spent.
    pub(super) fn unspend(&self) {
        self.credit.add_permits(1);
    }

    fn add_credit(&self, messages: u64) -> Result<(), ProtocolError> {
        let messages = usize::try_from(messages).unwrap_or(usize::MAX);
        if messages > CREDIT_MAX || self.credit.available_permits() > CREDIT_MAX {
            return Err(ProtocolError::Credit);
        }
        self.credit.add_permits(messages);
        Ok(())
    }

    /// Sends a message that [`fits`], and for which credit was taken.
    pub(super) fn message(&self, to: u32, rest: Option<Duration>, mut message: Outgoing) {
        message.sent();
        self.out.push(MESSAGE, addressed(to, rest), &message.head);
    }

    /// Informs the callers in a message from the other side that it was not delivered.
    pub(super) fn refuse(&self, message: &Frame<'_>, why: &Why) {
        for call in interchange::calls(message.body) {
            self.tell(FAILED, call, &CallError::Rejected(why.clone()));
        }
    }

    /// Releases the contents of a reply that is no longer awaited.
    fn discard(&self, answer: &[u8]) {
        for number in interchange::kept(answer) {
            self.out.push(LET_GO, number, &[]);
        }
        for (segment, bytes) in interchange::shared(answer) {
            drop(self.segments.read(segment, bytes, &self.out));
        }
    }

    /// Handles frames that both sides treat in the same way, and returns any other.
    pub(super) fn receive<'a>(
        &self,
        frame: Frame<'a>,
        descriptor: Option<OwnedFd>,
    ) -> Result<Option<Frame<'a>>, ProtocolError> {
        match frame.kind {
            REPLY => match (self.take(frame.number), self.carrier()) {
                (Some(answer), Some(carrier)) => {
                    answer.answer(&carrier, THERE, frame.body, Payloads::new());
                }
                _ => self.discard(frame.body),
            },
            FAILED => self.fail(frame.number, frame.read()?),
            // The callee notices this when it replies.
            FORGET => {}
            CREDIT => self.add_credit(frame.number)?,
            SEGMENT => self.segments.received(frame.number, frame.read()?, descriptor)?,
            FREE => self.segments.returned(frame.number),
            LET_GO => {
                drop(self.objects.take(frame.number).ok_or(ProtocolError::Object(frame.number))?)
            }
            _ => return Ok(Some(frame)),
        }
        Ok(None)
    }

    /// Closes the link. Sent messages may have been handled.
    pub(super) fn end(&self) {
        self.credit.close();
        let lost = {
            let mut calls = self.calls();
            calls.is_over = true;
            std::mem::take(&mut calls.pending)
        };
        for answer in lost.into_values() {
            answer.fail(CallError::Unknown(Lost::Disconnected));
        }
        self.out.close();
        self.segments.end();
        self.objects.end();
        self.references.end();
    }

    fn take(&self, call: u64) -> Option<Arc<dyn Answer>> {
        self.calls().pending.remove(&call)
    }

    fn fail(&self, call: u64, error: CallError) {
        if let Some(answer) = self.take(call) {
            answer.fail(error);
        }
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock()
    }
}

/// To whom, and how many milliseconds are left, 0 for any number.
fn addressed(to: u32, rest: Option<Duration>) -> u64 {
    let rest_ms = rest.map_or(0, |rest| rest.as_millis().clamp(1, u128::from(u32::MAX)) as u64);
    rest_ms << 32 | u64::from(to)
}

/// What [`addressed`] wrote.
pub(super) fn address(number: u64) -> (u32, Option<Instant>) {
    let rest_ms = number >> 32;
    let deadline = (rest_ms > 0).then(|| Instant::now() + Duration::from_millis(rest_ms));
    (number as u32, deadline)
}

pub(super) fn fits(message: &Outgoing) -> Result<(), Why> {
    let (bytes, max) = (message.head.len() as u64, FRAME_BYTES_MAX as u64);
    if bytes > max { Err(Why::TooLarge { bytes, max }) } else { Ok(()) }
}

impl Carrier for Link {
    fn node(&self) -> NodeId {
        HERE
    }

    fn engine(&self) -> Engine {
        self.engine.clone()
    }

    fn register(&self, answer: Arc<dyn Answer>) -> Result<CallId, Why> {
        let mut calls = self.calls();
        if calls.is_over {
            return Err(Why::Stopped);
        }
        if calls.pending.len() >= CALLS_MAX {
            return Err(Why::TooManyCalls);
        }
        calls.last += 1;
        let number = calls.last;
        calls.pending.insert(number, answer);
        Ok(CallId { origin: HERE, number })
    }

    fn forget(&self, call: CallId) {
        if self.take(call.number).is_some() {
            self.out.push(FORGET, call.number, &[]);
        }
    }

    fn interchange(&self) -> Option<&dyn Interchange> {
        Some(self)
    }

    /// To an actor that this side was given.
    fn push(
        &self,
        to: &Address,
        message: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why> {
        fits(message)?;
        if !self.try_spend() {
            return Err(Why::NoCredit);
        }
        let rest = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        self.message(to.actor.number as u32, rest, std::mem::take(message));
        Ok(())
    }

    fn send(
        self: Arc<Self>,
        to: Address,
        message: Outgoing,
        deadline: Instant,
        carry_deadline: bool,
    ) -> BoxFuture<'static, Result<(), (Outgoing, Why)>> {
        Box::pin(async move {
            if let Err(why) = fits(&message) {
                return Err((message, why));
            }
            match tokio::time::timeout_at(deadline.into(), self.credit.acquire()).await {
                Ok(Ok(permit)) => permit.forget(),
                Ok(Err(_)) => return Err((message, Why::Stopped)),
                Err(_) => return Err((message, Why::NoCredit)),
            }
            let rest = deadline.saturating_duration_since(Instant::now());
            self.message(to.actor.number as u32, carry_deadline.then_some(rest), message);
            Ok(())
        })
    }

    fn reply(&self, call: CallId, answer: Result<Outgoing, CallError>) {
        let answer = answer.and_then(|answer| match fits(&answer) {
            Ok(()) => Ok(answer),
            Err(why) => Err(CallError::Unknown(Lost::Undecodable(why.to_string()))),
        });
        match answer {
            Ok(mut answer) => {
                self.out.push(REPLY, call.number, &answer.head);
                answer.sent();
            }
            Err(error) => self.tell(FAILED, call.number, &error),
        }
    }

    fn monitor(&self, to: &Address, monitor: Monitor) {
        let number = to.actor.number as u32;
        self.references.await_end(number, monitor);
        self.out.push(MONITOR, number.into(), &[]);
    }

    fn stop(&self, to: &Address, exit: Exit, _: bool) {
        self.tell(STOP, to.actor.number, &exit);
    }
}

impl Interchange for Link {
    fn lend(&self, actor: &dyn AnyRef) -> Result<u32, Why> {
        let (number, is_new) = self.references.lend(actor)?;
        if is_new {
            let link = self.this.clone();
            actor.monitor(Monitor::new(move |down| {
                let Some(link) = link.upgrade().filter(|_| !down.restarting) else { return };
                // The number is the child's own.
                let _ = link.references.withdraw(number, down.exit.clone());
                link.tell(DOWN, number.into(), &Ended { exit: down.exit, restarting: false });
            }));
        }
        Ok(number)
    }

    fn borrowed(&self, number: u32) -> Option<Borrowed> {
        self.references.borrowed(number)
    }

    fn stand_in(&self, number: u32, actor: &dyn AnyRef) {
        self.references.stand_in(number, actor);
    }

    fn share(&self, payload: &Bytes) -> Option<u64> {
        self.segments.share(payload, &self.out)
    }

    fn unshare(&self, segment: u64) {
        self.segments.returned(segment);
    }

    fn shared(&self, segment: u64, bytes: u64) -> Result<Bytes, &'static str> {
        self.segments.read(segment, bytes, &self.out)
    }

    fn keep(&self, value: Arc<dyn Any + Send + Sync>) -> Result<u64, Why> {
        self.objects.keep(value)
    }

    fn unkeep(&self, number: u64) {
        drop(self.objects.take(number));
    }

    fn kept(&self, number: u64) -> Option<Arc<dyn Any + Send + Sync>> {
        self.objects.find(number)
    }

    fn let_go(&self, number: u64) {
        self.out.push(LET_GO, number, &[]);
    }
}
