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

/// A run that ends if it panics. The future is dropped before the exit is returned.
pub(crate) struct Guarded<'a, F, M> {
    run: Pin<&'a mut Option<F>>,
    cell: &'a Cell<M>,
    turns: TurnTimer,
    alarm: OwnAlarm,
}

impl<'a, F, M> Guarded<'a, F, M> {
    pub(crate) fn new(run: Pin<&'a mut Option<F>>, cell: &'a Cell<M>) -> Self {
        Self { run, cell, turns: TurnTimer::new(), alarm: OwnAlarm::default() }
    }
}

impl<F: Future<Output = Box<Exit>>, M: Send + 'static> Future for Guarded<'_, F, M> {
    type Output = Box<Exit>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Box<Exit>> {
        let cell = self.cell;
        let this = &mut *self;
        let Some(run) = this.run.as_mut().as_pin_mut() else { return Poll::Pending };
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
        let exit = match polled {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(exit)) => exit,
            Err(panic) => Box::new(Exit::Panicked(panic_text(&*panic))),
        };
        // The rest of the state may panic again when it is dropped.
        let dropped = catch_unwind(AssertUnwindSafe(|| self.run.set(None)));
        Poll::Ready(match dropped {
            Ok(()) => exit,
            Err(panic) => Box::new(Exit::Panicked(panic_text(&*panic))),
        })
    }
}
