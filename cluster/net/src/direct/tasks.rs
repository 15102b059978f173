//! The two tasks of a direct connection.
//!
//! The *primary* runs on the runtime of the actors. The *reserve* runs on that of the network. While the
//! primary takes turns, the reserve only looks at their number now and then, since waiting for the same
//! socket would wake its thread for every message. When the number stands still, the connection is idle or
//! the primary is blocked, and the reserve serves the connection too (DC-3).

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use mobula_platform::give_way::Yielder;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::connection::Failure;
use super::socket::Readiness;
use super::{Direct, Stage};
use crate::clock::{Beat, Clock};
use crate::limits::{BURST_MESSAGES, RESERVE_LOOK_INTERVAL, RESERVE_TURNS};
use crate::link::End;
use crate::message::Lane;

/// Tells a task that there is something to do.
#[derive(Default)]
pub(super) struct Bell {
    has_rung: AtomicBool,
    waker: AtomicWaker,
}

/// Keeps a connection attached to its link until it is dropped, which may be with the runtime.
struct Attached(Arc<Direct>);

/// Starts both tasks. It must be called on the runtime of the network.
pub(super) fn spawn(direct: &Arc<Direct>) {
    direct.link.attach_direct(&direct.task_waker);
    let attached = Attached(direct.clone());
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = keep_time(&attached.0) => {}
            () = reserve(&attached.0) => {}
        }
    });
    if let Some(runtime) = direct.link.hub().actors.lock().as_ref() {
        runtime.spawn(primary(direct.clone()));
    }
}

async fn primary(direct: Arc<Direct>) {
    let Ok(duplicate) = direct.lock().duplicate_socket() else { return };
    match std::panic::catch_unwind(|| Readiness::of(duplicate)) {
        Ok(Ok(readiness)) => {
            let count_turn = || {
                direct.turns.fetch_add(1, Ordering::Relaxed);
                true
            };
            serve(&direct, &readiness, &direct.primary, count_turn).await;
        }
        Ok(Err(_)) => {}
        // Tokio cannot be asked whether a runtime has an I/O driver.
        Err(_) => {
            *direct.link.hub().actors.lock() = None;
            tracing::warn!(target: "mobula::net", "calls to other nodes are slower, because the runtime of the actors was built without `enable_io`");
        }
    }
}

async fn reserve(direct: &Direct) {
    let turns = || direct.turns.load(Ordering::Relaxed);
    let mut seen = turns();
    while !direct.is_over() {
        if turns() == seen {
            let enough = seen.saturating_add(RESERVE_TURNS);
            match register(direct) {
                Ok(it) => serve(direct, &it, &direct.reserve, || turns() < enough).await,
                // Without a free file descriptor, the socket is polled.
                Err(_) => drop(direct.lock().turn(direct, true)),
            }
        }
        seen = turns();
        sleep(RESERVE_LOOK_INTERVAL).await;
    }
}

fn register(direct: &Direct) -> io::Result<Readiness> {
    Readiness::of(direct.lock().duplicate_socket()?)
}

/// Takes turns while the connection lasts and `goes_on` says so.
async fn serve(direct: &Direct, readiness: &Readiness, bell: &Bell, goes_on: impl Fn() -> bool) {
    let (mut is_readable, mut yielder) = (true, Yielder::default());
    loop {
        let Some(next) = direct.lock().turn(direct, is_readable) else { return };
        if !goes_on() {
            return;
        }
        if next.gives_way {
            yielder.give_way();
        }
        let (mut has_waited, mut has_rung) = (false, false);
        is_readable = !next.has_more
            && poll_fn(|cx| {
                let is_readable = next.reads && readiness.take_readable(cx);
                let is_writable = next.writes && readiness.take_writable(cx);
                has_rung = bell.take(cx);
                if has_rung || is_readable || is_writable {
                    return Poll::Ready(is_readable);
                }
                has_waited = true;
                Poll::Pending
            })
            .await;
        let has_few = || direct.link.queue(direct.lane).messages() < BURST_MESSAGES;
        if !has_waited || has_rung && next.expects_burst && has_few() {
            // Receivers take their messages first, and senders add theirs to the batch.
            yield_now().await;
            is_readable |=
                next.reads && poll_fn(|cx| Poll::Ready(readiness.take_readable(cx))).await;
        }
    }
}

/// Sends heartbeats until the connection is over, silent or too slow to close (DC-4, DC-5).
async fn keep_time(direct: &Direct) {
    let limits = &direct.link.hub().limits;
    let mut clock = Clock::new(limits.heartbeat_timeout);
    clock.beat(limits.heartbeat, limits.heartbeat_timeout);
    let mut idle = Duration::ZERO;
    poll_fn(|cx| {
        direct.task_waker.register(cx.waker());
        if direct.is_over() || direct.link.end() == End::Cut {
            return Poll::Ready(());
        }
        if !direct.link.is_open() || [direct.reading(), direct.writing()] == [Stage::Ended; 2] {
            clock.deadline(limits.heartbeat_timeout);
        }
        if direct.has_heard.swap(false, Ordering::Relaxed) || direct.reading() != Stage::Open {
            clock.heard();
        }
        match clock.poll(false, cx) {
            Beat::None => {}
            Beat::Deadline | Beat::Silent => return Poll::Ready(()),
            Beat::Ping(_) => {
                let was_used = direct.was_used.swap(false, Ordering::Relaxed);
                idle =
                    if was_used { Duration::ZERO } else { idle.saturating_add(limits.heartbeat) };
                let mut connection = direct.lock();
                connection.is_idle |= idle >= limits.idle_timeout && direct.sends_messages();
                connection.heartbeat();
                drop(connection);
                direct.ring();
            }
        }
        Poll::Pending
    })
    .await;
}

impl Bell {
    pub(super) fn ring(&self) {
        self.has_rung.store(true, Ordering::Release);
        self.waker.wake();
    }

    fn take(&self, cx: &Context<'_>) -> bool {
        // A task that is woken while it runs would make tokio wake another thread.
        let has_rung = || self.has_rung.swap(false, Ordering::AcqRel);
        has_rung() || {
            self.waker.register(cx.waker());
            has_rung()
        }
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        let (direct, link) = (&*self.0, &self.0.link);
        let mut connection = direct.lock();
        connection.end(direct, Err(Failure::Lost));
        let outcome = connection.outcome.clone();
        drop(connection);
        // This wakes the primary, which then ends and closes its duplicate of the socket.
        direct.ring();
        if let Some(Err(failure)) = outcome {
            if let Failure::Violation(violation) = failure {
                link.hub().note_violation(link.node().key, &violation, link.terms());
                link.hub().strike(link.node().key);
            }
            link.close(End::Cut);
        } else if direct.lane == Lane::Bulk && direct.has_dialled {
            link.bulk_ended();
            link.dial_bulk();
        }
        link.wake_tasks();
        link.detach(&direct.task_waker, Vec::new(), false);
    }
}
