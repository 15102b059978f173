//! Timers that belong to a key, and not to a run of its actor.
//!
//! Invariants:
//! - **KM-1** A reminder is set, cancelled and used up together with the checkpoint of the message that has done so.
//!   Its effect on the state therefore counts once, whatever crashes or moves.
//! - **KM-2** A reminder that fails pauses alone. A reminder that outlasts its period leaves half of the time to
//!   waiting messages.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::wire::{named, stored};
use mobula_actors::{ActorRef, Context, Engine, Kind, Protocol, RunState};
use tokio::time::Instant;

use crate::keeper::KeyCheckpoints;
use crate::limits::{BACKOFF, REMINDER_BYTES_MAX, RETRY_PAUSE};
use crate::protocol::{Millis, Reminder, millis, now};

/// Adds reminders to the [`Context`] of a keyed actor.
///
/// A reminder is a timer that is stored with the state of its key. It wakes an actor that sleeps, and follows it
/// through moves and crashes. Each method takes a checkpoint after the current message, for which the answers of an
/// actor that stores every change wait.
///
/// # Examples
/// ```
/// # use std::time::Duration;
/// # use mobula_actors::{Actor, Context, Fault, kind, protocol};
/// use mobula_keyed::KeyedContext;
///
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// enum OfferMsg {
///     Open,
///     Accept,
///     Expire,
/// }
/// # protocol!(OfferMsg = "shop.offer/1");
/// # struct Offer;
/// # kind!(Offer = "shop.offer");
///
/// # impl Actor for Offer {
/// # type Args = String;
/// # type Msg = OfferMsg;
/// # async fn start(_: String, _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Self) }
/// async fn handle(&mut self, msg: OfferMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
///     match msg {
///         OfferMsg::Open => ctx.remind("expiry", Duration::from_hours(48), OfferMsg::Expire)?,
///         OfferMsg::Accept => drop(ctx.cancel_reminder("expiry")),
///         OfferMsg::Expire => ctx.stop(),
///     }
///     Ok(())
/// }
/// # }
/// ```
pub trait KeyedContext<M> {
    /// Delivers `message` after `delay`, ahead of the waiting messages. It replaces a reminder of the same name. While
    /// the actor starts, the existing reminder keeps its time, since a key which is woken for a reminder would
    /// otherwise put it off.
    ///
    /// # Errors
    /// Fails if the actor is not keyed, if the message cannot be serialised, or if the key has too many reminders.
    fn remind(&mut self, name: &str, delay: Duration, message: M) -> Result<(), ReminderError>;

    /// Like [`remind`](Self::remind), every `period` (at least 1 ms), and the first time after one period. If several
    /// periods have passed, the message comes once, and later messages keep the rhythm.
    ///
    /// # Errors
    /// As for [`remind`](Self::remind).
    fn remind_every(
        &mut self,
        name: &str,
        period: Duration,
        message: M,
    ) -> Result<(), ReminderError>;

    /// Cancels a reminder, and returns whether there was one of this name.
    fn cancel_reminder(&mut self, name: &str) -> bool;
}

/// The reason why a reminder was not set.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReminderError {
    /// The actor was not started for a key, or has already taken its last checkpoint.
    NotKeyed,
    /// The message cannot be stored, for this reason.
    Message(String),
    /// The reminders of the key would exceed [`REMINDER_BYTES_MAX`].
    TooMany,
}

impl<A: Kind> KeyedContext<A::Msg> for Context<A> {
    fn remind(
        &mut self,
        name: &str,
        delay: Duration,
        message: A::Msg,
    ) -> Result<(), ReminderError> {
        set(self, name, millis(delay), None, &message)
    }

    fn remind_every(
        &mut self,
        name: &str,
        period: Duration,
        message: A::Msg,
    ) -> Result<(), ReminderError> {
        let period = millis(period).max(1);
        set(self, name, period, Some(period), &message)
    }

    fn cancel_reminder(&mut self, name: &str) -> bool {
        let was_set = with_keeper(self, |keeper| keeper.cancel(name)).unwrap_or(false);
        if was_set {
            self.checkpoint_now();
        }
        was_set
    }
}

fn set<A: Kind>(
    ctx: &mut Context<A>,
    name: &str,
    delay: Millis,
    period: Option<Millis>,
    message: &A::Msg,
) -> Result<(), ReminderError> {
    let message =
        stored::write_value(ctx.engine(), message, Vec::new()).map_err(ReminderError::Message)?;
    let message = named::with_order::<A::Msg>(message);
    // The present millisecond has already begun.
    let due = now().saturating_add(delay).saturating_add(1);
    let (name, message) = (name.to_owned(), message.into());
    let reminder = Reminder { name, due, period, message, ..Reminder::default() };
    let is_starting = ctx.me().inspect().is_some_and(|run| run.state == RunState::Starting);
    with_keeper(ctx, |keeper| keeper.set(reminder, is_starting))
        .ok_or(ReminderError::NotKeyed)??;
    ctx.checkpoint_now();
    Ok(())
}

pub(crate) fn with_keeper<A: Kind, R>(
    ctx: &Context<A>,
    change: impl FnOnce(&KeyCheckpoints) -> R,
) -> Option<R> {
    ctx.supervisor_watch()?.as_any()?.downcast_ref().map(change)
}

impl KeyCheckpoints {
    /// Returns when the next reminder is due.
    pub(crate) fn next_reminder(&self) -> Option<Millis> {
        self.schedule.lock().reminders.iter().map(Reminder::next_attempt).min()
    }

    /// Lets the actor handle the reminders that are due, the earliest first.
    pub(crate) fn deliver_reminders<M: Protocol>(
        self: &Arc<Self>,
        engine: &Engine,
        actor: &ActorRef<M>,
    ) {
        let (now, mut due) = (now(), self.schedule.lock().reminders.clone());
        due.retain(|reminder| reminder.next_attempt() <= now);
        due.sort_by_key(Reminder::next_attempt);
        for reminder in due {
            match stored::read_value::<M>(engine, &named::in_own_order::<M>(&reminder.message)) {
                Ok(message) => {
                    let keeper = self.clone();
                    ActorRef::remind_once(actor, move || {
                        keeper.use_up(&reminder).then_some(message)
                    });
                }
                Err(why) => {
                    tracing::error!(
                        target: "mobula::keyed", key = self.key, reminder = reminder.name, %why,
                        "a reminder cannot be read, and is tried again later: roll back, or cancel it"
                    );
                    self.fail_reminder(&reminder);
                }
            }
        }
    }

    /// Lets the reminder that has just been delivered come again after a pause.
    pub(crate) fn put_reminder_off(&self) {
        let mut schedule = self.schedule.lock();
        let Some((reminder, _)) = schedule.delivered.take().map(|it| *it) else { return };
        schedule.reminders.retain(|other| other.name != reminder.name);
        schedule.reminders.push(Reminder { not_before: now() + millis(RETRY_PAUSE), ..reminder });
    }

    /// Records that the handler of a reminder has ended. If it is due again while messages wait, they get as much
    /// time as it took (KM-2).
    pub(crate) fn finish_reminder(&self) {
        let Some(delivered) = self.schedule.lock().delivered.take() else { return };
        let ((handled, since), now) = (*delivered, now());
        let has_backlog = self.control.lock().as_ref().is_some_and(|it| it.backlog() > 0);
        let is_repeat =
            |it: &&mut Reminder| it.name == handled.name && it.period.is_some() && it.due <= now;
        if has_backlog && let Some(next) = self.schedule.lock().reminders.iter_mut().find(is_repeat)
        {
            next.not_before = now + millis(since.elapsed());
        }
    }

    /// Returns whether the run has ended in the handler of a reminder, which then pauses.
    pub(crate) fn fail_delivered_reminder(&self) -> bool {
        let delivered = self.schedule.lock().delivered.take();
        delivered.inspect(|delivered| self.fail_reminder(&delivered.0)).is_some()
    }

    /// Doubles the pause of a reminder (KM-2), also in the checkpoint from which the next run starts.
    fn fail_reminder(&self, failed: &Reminder) {
        let pause = BACKOFF.pause(failed.failures);
        let (mut replica, mut schedule) = (self.replicas.get(self.shard), self.schedule.lock());
        let stored = replica.latest_mut(&self.key).into_iter().flat_map(|it| &mut it.reminders);
        for reminder in stored.chain(&mut schedule.reminders).filter(|it| it.name == failed.name) {
            reminder.not_before = now() + millis(pause);
            reminder.failures = failed.failures.saturating_add(1);
        }
    }

    fn set(&self, mut reminder: Reminder, keeps_time: bool) -> Result<(), ReminderError> {
        let mut schedule = self.schedule.lock();
        let is_same = |it: &&Reminder| it.name == reminder.name && it.period == reminder.period;
        if let Some(earlier) = schedule.reminders.iter().find(is_same).filter(|_| keeps_time) {
            reminder = Reminder { message: reminder.message, ..earlier.clone() };
        }
        let others = schedule.reminders.iter().filter(|other| other.name != reminder.name);
        if others.chain([&reminder]).map(Reminder::bytes).sum::<usize>() > REMINDER_BYTES_MAX {
            return Err(ReminderError::TooMany);
        }
        schedule.reminders.retain(|other| other.name != reminder.name);
        schedule.reminders.push(reminder);
        schedule.has_changed = true;
        self.reminded.notify_one();
        Ok(())
    }

    fn cancel(&self, name: &str) -> bool {
        let mut schedule = self.schedule.lock();
        let was_set = schedule.reminders.extract_if(.., |it| it.name == name).count() > 0;
        schedule.has_changed |= was_set;
        was_set
    }

    /// Removes a reminder that is due, or moves it to its next period. Returns `false` if the actor has cancelled or
    /// replaced it meanwhile.
    fn use_up(&self, reminder: &Reminder) -> bool {
        let mut schedule = self.schedule.lock();
        let Some(at) = schedule.reminders.iter().position(|it| it == reminder) else {
            return false;
        };
        match reminder.period {
            Some(period) => {
                let periods = now().saturating_sub(reminder.due) / period.max(1) + 1;
                let next = &mut schedule.reminders[at];
                next.due = reminder.due.saturating_add(periods.saturating_mul(period));
                next.failures = 0;
            }
            None => drop(schedule.reminders.remove(at)),
        }
        schedule.delivered = Some(Box::new((reminder.clone(), Instant::now())));
        schedule.has_changed = true;
        true
    }
}

impl fmt::Display for ReminderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotKeyed => {
                f.write_str("only a keyed actor can set a reminder, and not while it stops")
            }
            Self::Message(why) => write!(
                f,
                "the message of a reminder must be storable, as that of a `#[one_way]` method is: {why}"
            ),
            Self::TooMany => write!(
                f,
                "the reminders of a key can have {REMINDER_BYTES_MAX} bytes: keep the data in its state, and \
                 set one for the earliest time"
            ),
        }
    }
}

impl Error for ReminderError {}
