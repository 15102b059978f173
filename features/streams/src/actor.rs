//! The actor that a stream has for each key.

use std::fmt;

use mobula_actors::{Fault, Wire};
use serde::Serialize;

use crate::time::Millis;
use crate::windows::{Findings, Origin, Setting};

/// The state of one key in a stage of a stream, and what events do to it.
///
/// A key begins as `Default`, and gets its events in the order of their time. Handlers run again after a
/// crash or a failed call, so they must depend only on the state, the event and the context. The state is stored with the
/// names of its fields: give a new field `#[serde(default)]`.
///
/// # Examples
/// ```
/// use mobula_actors::Fault;
/// use mobula_streams::{StreamActor, StreamContext};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Total(u64);
///
/// impl StreamActor for Total {
///     const KIND: &'static str = "total";
///     type In = (String, u64);
///     type Out = (String, u64);
///
///     fn handle(&mut self, (shop, cents): Self::In, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
///         self.0 += cents;
///         ctx.emit((shop, self.0));
///         Ok(())
///     }
/// }
/// ```
pub trait StreamActor: Default + Wire {
    /// The name under which the state is stored and read. It has letters, digits, `-`, `_` and `.`, and no
    /// other stage of the stream has it.
    const KIND: &'static str;
    /// A key without timers is deleted after this much event time without an event. By default it stays.
    const KEEP: Option<Millis> = None;

    /// The events that it receives.
    type In: Wire;
    /// The events that it passes on.
    type Out: Wire;

    /// Handles an event.
    ///
    /// # Errors
    /// An error sets the event aside as bad, and undoes all that was done to the state and through `ctx`.
    fn handle(&mut self, event: Self::In, ctx: &mut StreamContext<Self>) -> Result<(), Fault>;

    /// Runs at a time that was passed to [`StreamContext::wake_at`].
    ///
    /// # Errors
    /// An error has the same effect as in [`handle`](Self::handle), and the windows that end by this time are
    /// withheld. The default always fails.
    fn wake(&mut self, _ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        Err(Fault::new("it has set a timer, but has no method `wake`"))
    }

    /// Returns what a request over HTTP sees at the event time `now`. By default, that is the whole state.
    fn view(&self, _now: Millis) -> impl Serialize {
        self
    }
}

/// What a handler knows of its event, and what it can do besides changing its state.
pub struct StreamContext<A: StreamActor> {
    pub(crate) key: String,
    pub(crate) time: Millis,
    pub(crate) outputs: Vec<A::Out>,
    /// The outputs that are results of windows, by their index.
    pub(crate) results: Vec<(usize, Origin)>,
    pub(crate) orders: Vec<Order>,
    is_timer: bool,
}

/// A change to the entry of a key, which is made if the handler succeeds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    WakeAt(Millis),
    CancelWake(Millis),
    Forget,
}

impl Order {
    /// Returns the time of the timer that it sets.
    pub(crate) fn timer(&self) -> Option<Millis> {
        if let Self::WakeAt(time) = self { Some(*time) } else { None }
    }
}

impl<A: StreamActor> StreamContext<A> {
    pub(crate) fn new(key: String) -> Self {
        let (outputs, results, orders) = Default::default();
        Self { key, time: 0, outputs, results, orders, is_timer: false }
    }

    /// Prepares for a handler, and drops what a failed one has left.
    #[inline]
    pub(crate) fn begin(&mut self, time: Millis, is_timer: bool) {
        (self.time, self.is_timer) = (time, is_timer);
        self.outputs.clear();
        self.results.clear();
        self.orders.clear();
    }

    /// Returns the key of this actor.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the time of the event or timer. A late event keeps its own time, so times can step back.
    #[must_use]
    pub fn time(&self) -> Millis {
        self.time
    }

    /// Returns how many results of the same window have come before this one, which replaces them. In `wake`,
    /// that is about the window that was closed last. In `handle`, it is about the event, and 0 unless the event
    /// follows from a window of an earlier stage.
    ///
    /// Calling this says that the results can be told apart. A sink that only appends gets revisions only if the
    /// handler that closes the window calls it for each result, or if the stream states its [lateness](crate::Stream::lateness).
    #[must_use]
    pub fn revision(&self) -> u32 {
        Findings::note(|it| (it.has_seen_revision, it.has_asked_for_revision) = (true, true));
        let window =
            if self.is_timer { Findings::last_closed() } else { Setting::current().origin };
        window.map_or(0, |window| window.revision)
    }

    /// Returns whether the event is late. In `wake`, it returns whether a late event has set the timer for a time
    /// that had passed, in which case the timer may have fired before. The stream warns if such a timer emits
    /// without having closed a window, unless it has asked this.
    #[must_use]
    pub fn is_late(&self) -> bool {
        Findings::note(|findings| findings.has_seen_lateness = true);
        let setting = Setting::current();
        setting.late_at.is_some() || setting.is_overdue
    }

    /// Passes an event on, with the current time. After `wake` has closed a window, the event is the result of
    /// that window, and has its last millisecond as its time.
    pub fn emit(&mut self, event: A::Out) {
        if self.is_timer {
            self.results.extend(Findings::take_result().map(|window| (self.outputs.len(), window)));
        }
        self.outputs.push(event);
    }

    /// Runs [`StreamActor::wake`] at an event time, before any event of that time. A key can have many
    /// timers, but only one for each time. A time that is not after [`time`](Self::time) stands for the
    /// next millisecond.
    pub fn wake_at(&mut self, time: Millis) {
        self.orders.push(Order::WakeAt(time.max(self.time.saturating_add(1))));
    }

    /// Removes the timer for a time, if there is one. A late event cannot remove a timer that an open window needs.
    pub fn cancel_wake(&mut self, time: Millis) {
        self.orders.push(Order::CancelWake(time));
    }

    /// Deletes the state and all timers of this key when the handler has returned. Late events can make `wake`
    /// close a window while a later one is open. It then forgets nothing. The rest of a `Tumbling` window that
    /// was open is withheld.
    pub fn forget(&mut self) {
        self.orders.push(Order::Forget);
    }
}

impl<A: StreamActor> fmt::Debug for StreamContext<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StreamContext({:?} at {})", self.key, self.time)
    }
}
