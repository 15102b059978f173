//! Wraps a run to catch its panics and to measure its turns.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::cell::Cell;
use crate::exit::Exit;
use crate::observe::{ProbedTurn, TurnTimer, profiled_turn};
use crate::runtime::alarm::{OwnAlarm, in_turn};
use crate::runtime::panics::panic_text;

/// A run that ends if it panics. It is an `async` block, which drops its state within its last
/// poll, before the exit is returned.
pub(crate) struct Guarded<'a, F, M> {
    run: Pin<&'a mut F>,
    cell: &'a Cell<M>,
    turns: TurnTimer,
    alarm: OwnAlarm,
}

impl<'a, F, M> Guarded<'a, F, M> {
    pub(crate) fn new(run: Pin<&'a mut F>, cell: &'a Cell<M>) -> Self {
        Self { run, cell, turns: TurnTimer::new(), alarm: OwnAlarm::default() }
    }
}

impl<F: Future<Output = Box<Exit>>, M: Send + 'static> Future for Guarded<'_, F, M> {
    type Output = Box<Exit>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Box<Exit>> {
        let cell = self.cell;
        let this = &mut *self;
        let run = this.run.as_mut();
        let turn = this.turns.begin(cell);
        let probed = ProbedTurn::begin(cell);
        let polled = in_turn(&mut this.alarm, cell.engine().alarms(), cx, |cx| {
            catch_unwind(AssertUnwindSafe(|| match &probed {
                Some(probed) if probed.is_profiled() => profiled_turn(|| run.poll(cx)),
                _ => run.poll(cx),
            }))
        });
        if let Some(probed) = probed {
            probed.end(cell.handled());
        }
        if let Some(turn) = turn {
            turn.end(cell);
        }
        polled.unwrap_or_else(|panic| Poll::Ready(Box::new(Exit::Panicked(panic_text(&*panic)))))
    }
}
