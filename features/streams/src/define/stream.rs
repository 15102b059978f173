//! The chain of stages, steps and sinks that follows a source.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Wire;
use mobula_node::Node;

use super::Sink;
use crate::actor::StreamActor;
use crate::coordinator::run_once;
use crate::error::StreamError;
use crate::graph::Graph;
use crate::status::{SetAside, StreamStatus};
use crate::steps::Step;
use crate::steps::keyed::ByKey;
use crate::steps::plain::{branch, each};
#[cfg(feature = "serve")]
use crate::steps::{ask::Ask, served::Served};
use crate::time::{Millis, millis};
use crate::windows::Lateness;

/// The definition of a stream whose latest step gives events of the type `T`. It begins as a
/// [`Source`](crate::Source), and is run by [`run`](Self::run) or [`Streams`](crate::Streams).
///
/// Its functions run again after a crash, so they must depend only on their event. If one panics, that
/// event is set aside as bad.
#[must_use]
pub struct Stream<T> {
    pub(crate) graph: Graph,
    events: PhantomData<fn() -> T>,
}

impl<T: Wire> Stream<T> {
    /// Passes each event to the actor of its key, and continues with what the actors emit. An event whose
    /// key has more than 255 bytes or a NUL is set aside.
    pub fn by<A: StreamActor<In = T>>(
        mut self,
        key: impl Fn(&T) -> String + Send + Sync + 'static,
    ) -> Stream<A::Out> {
        if A::KEEP.is_some_and(|keep| keep <= 0) {
            self.graph.mistakes.push(format!("the `KEEP` of {} must be positive", A::KIND));
        }
        self.graph.add_stage(Box::new(ByKey::<A>(Arc::new(key))));
        Stream::of(self.graph)
    }

    /// Replaces each event, and keeps its time.
    pub fn map<U: Wire>(self, map: impl Fn(T) -> U + Send + Sync + 'static) -> Stream<U> {
        self.step(each("`map`", move |_, event, _| Ok(Some(map(event)))))
    }

    /// Replaces each event by any number of events, which have its time.
    pub fn flat_map<U: Wire, I: IntoIterator<Item = U>>(
        self,
        map: impl Fn(T) -> I + Send + Sync + 'static,
    ) -> Stream<U> {
        let lists = each("`flat_map`", move |_, event, _| Ok(Some(Vec::from_iter(map(event)))));
        let mut stream = self.step(lists);
        stream.graph.add_flattening::<U>();
        stream
    }

    /// Takes copies of the events through further steps and sinks, and continues with the events as they are.
    /// A keyed stage in a branch is a mistake.
    ///
    /// # Examples
    /// ```
    /// use mobula_streams::{Sink, Source, Stream};
    ///
    /// let amounts = Stream::from(Source::<u64>::json_lines("amounts/"))
    ///     .branch(|all| all.filter(|it| *it >= 1_000).write(Sink::json_lines("large/")))
    ///     .branch(|all| all.filter(|it| *it < 1_000).write(Sink::json_lines("small/")));
    /// ```
    pub fn branch<U>(self, build: impl FnOnce(Self) -> Stream<U>) -> Self
    where
        T: Clone,
    {
        let place = self.graph.begin_branch();
        let mut graph = build(self).graph;
        let steps = graph.end_branch(place);
        Self::of(graph).step(branch::<T>(steps))
    }

    /// Drops the events for which `keep` is false. The stream warns if that drops the revision of a result which
    /// has passed.
    pub fn filter(mut self, keep: impl Fn(&T) -> bool + Send + Sync + 'static) -> Self {
        self.graph
            .add_filter(each("`filter`", move |_, event: T, _| Ok(keep(&event).then_some(event))));
        self
    }

    /// Replaces the events by the answers of a service, which gets up to 256 at a time and returns one for
    /// each, in their order. `request` is usually a variant of its protocol.
    ///
    /// The stream waits while the service is missing, slow or failing. A batch may be asked more than once.
    /// If the service answers other events but keeps failing for one, the stream is stuck and names it.
    #[cfg(feature = "serve")]
    pub fn ask<U: Wire, M: mobula_actors::Protocol>(
        mut self,
        service: &str,
        request: impl Fn(Vec<T>, mobula_actors::Reply<Vec<U>>) -> M + Send + Sync + 'static,
    ) -> Stream<U>
    where
        T: Clone + Sync,
    {
        self.graph.retractions.end_at("`ask`");
        self.step(Box::new(Ask::new(Served::new(service, Box::new(request)))))
    }

    /// Writes the events to a sink in the order of their time, and passes them on.
    pub fn write(mut self, sink: Sink<T>) -> Self {
        let step = sink.attach(self.graph.output_from, &mut self.graph);
        self.step(step)
    }

    /// Writes the bad records of the whole stream to a sink. The status keeps the latest 100 in any case.
    pub fn bad(mut self, sink: Sink<SetAside>) -> Self {
        let step = sink.attach(Millis::MIN, &mut self.graph);
        if self.graph.bad.replace(step).is_some() {
            self.graph.mistakes.push("a stream has only one sink for bad records".into());
        }
        self
    }

    /// Diverts late events to a sink. By default, handlers get them, and they may revise their windows.
    pub fn late(mut self, sink: Sink<SetAside>) -> Self {
        let step = sink.attach(Millis::MIN, &mut self.graph);
        if self.graph.late.replace(step).is_some() {
            self.graph.mistakes.push("a stream has only one sink for late events".into());
        }
        self
    }

    /// Sets for how long after its end a late event revises a window. Later events are left out of it, counted
    /// and logged. By default that is an hour, but only for the latest 60 windows of a field of a key.
    ///
    /// Unless this is stated, a sink that only appends gets revisions only if the handler that closes the
    /// window looks at [`revision`](crate::StreamContext::revision). Otherwise the late event is left out too.
    pub fn lateness(mut self, lateness: Duration) -> Self {
        self.graph.lateness = Lateness::stated(millis(lateness));
        self
    }

    /// Sets how long a handler or a function may take for one event. After that, the stream is stuck and names
    /// the event. By default there is no limit: after 10 s, the stream names the event and goes on waiting for it.
    ///
    /// If a `view` takes that long, or by default 60 s, its read fails and the stream starts again. The thread of
    /// code that is given up is lost until the code returns.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.graph.deadline = Some(deadline);
        self
    }

    /// Sets the share of the last 10,000 records that may be bad before the stream is stuck (default 0.01).
    /// It is also stuck if its first 100 records are all bad, unless the share is 1.
    pub fn bad_rows_max(mut self, share: f64) -> Self {
        self.graph.bad_share = share;
        self
    }

    /// Sets the size of the encoded state and the waiting events on one node above which the stream is stuck
    /// (default 2 GiB). The process needs several times as much.
    pub fn memory(mut self, bytes: u64) -> Self {
        self.graph.memory_bytes = bytes;
        self
    }

    /// Sets the number of workers on each node, from 1 to 64. The default is one for each of its cores.
    pub fn workers(mut self, count: usize) -> Self {
        self.graph.workers_per_node = Some(count);
        self
    }

    /// Sets the least time between checkpoints. The default is 1 s, or 10 s for a stream that writes files,
    /// since each checkpoint publishes one.
    pub fn checkpoint_interval(mut self, interval: Duration) -> Self {
        self.graph.checkpoint_interval = Some(interval);
        self
    }

    /// Runs the stream on this node until its input ends, and returns its final status. It uses no journal,
    /// so each run begins afresh. Timers that are still set at the end fire, as do the timers that they set,
    /// unless that would never end.
    ///
    /// # Errors
    /// Fails on a mistake in the definition, on whatever would make a stream stuck, and if a server fails for
    /// 30 s. What was delivered until then remains.
    ///
    /// # Cancel safety
    /// Dropping the future stops the stream.
    pub async fn run(self, node: &Node) -> Result<StreamStatus, StreamError> {
        run_once(self.graph, node).await
    }

    pub(crate) fn of(graph: Graph) -> Self {
        Self { graph, events: PhantomData }
    }

    pub(crate) fn step<U: Wire>(mut self, step: Box<dyn Step>) -> Stream<U> {
        self.graph.add_step(step);
        Stream::of(self.graph)
    }
}

/// Joins several values into one key, with `/` between them. A `/` or `%` within one is written as in a URL.
///
/// # Examples
/// ```
/// assert_eq!(mobula_streams::compound_key(["de", "a/b"]), "de/a%2Fb");
/// ```
pub fn compound_key(parts: impl IntoIterator<Item: fmt::Display>) -> String {
    let escaped =
        parts.into_iter().map(|it| it.to_string().replace('%', "%25").replace('/', "%2F"));
    escaped.collect::<Vec<_>>().join("/")
}

impl<T> fmt::Debug for Stream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Stream")
            .field(&self.graph.source_names())
            .field(&self.graph.kinds())
            .finish()
    }
}
