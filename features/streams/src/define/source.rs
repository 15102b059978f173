//! Where the events of a stream come from, and how they are decoded and timed.

mod files;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::{Fault, Wire};
use mobula_connectors::{Input, Output};

use super::{Sink, Stream};
use crate::actor::StreamActor;
use crate::destination::Destination;
use crate::error::TryAgain;
use crate::graph::{Graph, Layout, SourceSpec, Timing};
use crate::limits::DISORDER_DEFAULT;
use crate::steps::Step;
use crate::steps::plain::each;
use crate::time::{Millis, NEVER, millis};

/// The beginning of a stream of events of the type `T`, which are JSON unless [`decode`](Self::decode) says
/// otherwise. Its first [`by`](Self::by), `map`, `filter`, `ask` or `write` makes it a [`Stream`].
///
/// No method does I/O or fails. A mistake is reported when the stream is run, or when its node starts.
///
/// After [`merge`](Self::merge) or [`then`](Self::then), a setting goes to each source that lacks it.
#[must_use]
pub struct Source<T> {
    pub(crate) origins: Vec<Origin<T>>,
    pub(crate) archive: Option<Box<dyn Output>>,
    pub(crate) mistakes: Vec<String>,
}

/// One of the merged sources.
pub(crate) struct Origin<T> {
    pub(crate) input: Box<dyn Input>,
    pub(crate) layout: Layout,
    decode: Option<Arc<dyn Fn(&[u8]) -> Result<T, Fault> + Send + Sync>>,
    time: Option<Arc<dyn Fn(&T) -> Millis + Send + Sync>>,
    disorder: Option<Millis>,
    idle_after: Option<Millis>,
    span: Range<Millis>,
}

impl<T: Wire> Source<T> {
    /// Creates a source from a connector.
    #[doc(hidden)]
    pub fn new(input: impl Input) -> Self {
        Self::with_layout(Box::new(input), Layout::Log)
    }

    /// Decodes records with this function, for example as Avro or Protobuf. An error sets the record aside,
    /// except for [`TryAgain`].
    pub fn decode(
        self,
        decode: impl Fn(&[u8]) -> Result<T, Fault> + Send + Sync + 'static,
    ) -> Self {
        self.set(|origin| &mut origin.decode, Arc::new(decode) as _)
    }

    /// Takes the time of each event from it, in milliseconds since 1970. By default, that is the broker's
    /// timestamp, or for a file the moment of reading.
    pub fn time(self, time: impl Fn(&T) -> Millis + Send + Sync + 'static) -> Self {
        self.set(|origin| &mut origin.time, Arc::new(time) as _)
    }

    /// Makes events wait this long for earlier ones (default 100 ms). An event is late if it is delayed by
    /// more than this, compared with others. Sorted tables and archives have no disorder.
    pub fn disorder(self, disorder: Duration) -> Self {
        self.set(|origin| &mut origin.disorder, millis(disorder))
    }

    /// Lets event time advance without a partition that has been empty for this long. By default, that
    /// happens at once if the newest event is less than a minute old, and otherwise after 10 s. The
    /// timers of a followed folder wait for a minute, since its next file may be on its way. With
    /// `Duration::MAX`, only events move the time.
    pub fn idle_after(self, wait: Duration) -> Self {
        self.set(|origin| &mut origin.idle_after, millis(wait))
    }

    /// Sets an option of the connector, such as `security.protocol` for Kafka. An unknown one is a mistake.
    pub fn option(mut self, name: &str, value: &str) -> Self {
        let refusals =
            self.origins.iter_mut().filter_map(|origin| origin.input.set(name, value).err());
        self.mistakes.extend(refusals);
        self
    }

    /// Adds the events of another source. To pair them up instead, use [`join`](Self::join).
    pub fn merge(mut self, other: Self) -> Self {
        if self.archive.is_some() || other.archive.is_some() {
            self.mistakes
                .push("an archive has all sources: call `archive` after `merge` and `then`".into());
        }
        self.origins.extend(other.origins);
        self.mistakes.extend(other.mistakes);
        self
    }

    /// Builds the state from the events of this source before `time`, without output, and continues with
    /// the events of `live` from `time` on. The other events of both are ignored. This source must end.
    pub fn then(mut self, time: Millis, mut live: Self) -> Self {
        let time = time.clamp(NEVER, -NEVER);
        self.origins.iter_mut().for_each(|origin| origin.span.end = origin.span.end.min(time));
        live.origins.iter_mut().for_each(|origin| origin.span.start = origin.span.start.max(time));
        self.merge(live)
    }

    /// See [`Stream::by`].
    pub fn by<A: StreamActor<In = T>>(
        self,
        key: impl Fn(&T) -> String + Send + Sync + 'static,
    ) -> Stream<A::Out> {
        Stream::from(self).by::<A>(key)
    }

    /// See [`Stream::map`].
    pub fn map<U: Wire>(self, map: impl Fn(T) -> U + Send + Sync + 'static) -> Stream<U> {
        Stream::from(self).map(map)
    }

    /// See [`Stream::flat_map`].
    pub fn flat_map<U: Wire, I: IntoIterator<Item = U>>(
        self,
        map: impl Fn(T) -> I + Send + Sync + 'static,
    ) -> Stream<U> {
        Stream::from(self).flat_map(map)
    }

    /// See [`Stream::filter`].
    pub fn filter(self, keep: impl Fn(&T) -> bool + Send + Sync + 'static) -> Stream<T> {
        Stream::from(self).filter(keep)
    }

    /// See [`Stream::ask`].
    #[cfg(feature = "serve")]
    pub fn ask<U: Wire, M: mobula_actors::Protocol>(
        self,
        service: &str,
        request: impl Fn(Vec<T>, mobula_actors::Reply<Vec<U>>) -> M + Send + Sync + 'static,
    ) -> Stream<U>
    where
        T: Clone + Sync,
    {
        Stream::from(self).ask(service, request)
    }

    /// See [`Stream::write`].
    pub fn write(self, sink: Sink<T>) -> Stream<T> {
        Stream::from(self).write(sink)
    }

    pub(crate) fn with_layout(input: Box<dyn Input>, layout: Layout) -> Self {
        let (decode, time, disorder, idle_after) = Default::default();
        let origin =
            Origin { input, layout, decode, time, disorder, idle_after, span: NEVER..Millis::MAX };
        Self { origins: vec![origin], archive: None, mistakes: Vec::new() }
    }

    /// Returns the sources of a table for a lookup, whose rows need no time and no order.
    pub(crate) fn into_table(mut self) -> Graph {
        self.leave_unsorted();
        Stream::from(self).graph
    }

    pub(crate) fn leave_unsorted(&mut self) {
        for origin in self.origins.iter_mut().filter(|it| it.layout == Layout::Unsorted) {
            origin.layout = Layout::Log;
        }
    }

    fn set<V: Clone>(mut self, field: fn(&mut Origin<T>) -> &mut Option<V>, value: V) -> Self {
        set_on_sources(&mut self.origins, field, &value);
        self
    }
}

impl<T: Wire> From<Source<T>> for Stream<T> {
    fn from(Source { origins, archive, mistakes }: Source<T>) -> Self {
        let mut graph = Graph::new();
        graph.mistakes = mistakes;
        graph.archive = archive.map(|sink| graph.add_sink(Destination::Connector(sink)));
        let untimed = files::untimed_history(&origins);
        for origin in origins {
            graph.mistakes.extend(origin.mistake());
            graph.output_from = graph.output_from.max(origin.span.start);
            let (decode, timing) = (origin.decoder(), origin.timing());
            graph.sources.push(SourceSpec {
                input: origin.input,
                layout: origin.layout,
                decode,
                timing,
                side: None,
            });
        }
        graph.warnings.extend(untimed);
        Self::of(graph)
    }
}

impl<T: Wire> Origin<T> {
    fn mistake(&self) -> Option<String> {
        let name = self.input.name();
        if self.span.end < Millis::MAX && !self.input.ends() {
            return Some(format!("{name} never ends, so it cannot be the history before `then`"));
        }
        if self.layout == Layout::Unsorted && !self.input.ends() {
            return Some(format!("{name} never ends, so it cannot be `sorted`"));
        }
        let lacks_time = self.layout == Layout::Unsorted && self.time.is_none();
        lacks_time
            .then(|| format!("{name} is sorted by the time of its events: state that with `time`"))
    }

    fn timing(&self) -> Timing {
        let disorder = match self.layout {
            Layout::Log => self.disorder.unwrap_or_else(|| millis(DISORDER_DEFAULT)),
            Layout::Unsorted | Layout::Archive => 0,
        };
        Timing {
            disorder,
            idle_after: self.idle_after,
            is_timed: self.time.is_some(),
            span: self.span.clone(),
        }
    }

    fn decoder(&self) -> Box<dyn Step> {
        let (decode, time) =
            (self.decode.clone(), self.time.clone().filter(|_| self.layout != Layout::Archive));
        each("decoding", move |stamp, record: Bytes, scope| {
            // The whole batch is going to be decoded again.
            if scope.undecided.is_some() {
                return Ok(None);
            }
            let event = match &decode {
                Some(decode) => {
                    decode(&record).map_err(|fault| fault.to_string()).inspect_err(|why| {
                        if let Some(reason) = TryAgain::reason_in(why) {
                            scope
                                .undecided
                                .get_or_insert_with(|| (stamp.clone(), reason.to_owned()));
                        }
                    })?
                }
                None => files::from_json(text(&record)?)?,
            };
            stamp.time = time.as_ref().map_or(stamp.time, |time| time(&event));
            Ok(Some(event))
        })
    }
}

impl<T> fmt::Debug for Source<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.origins.iter().map(|origin| origin.input.name())).finish()
    }
}

/// Checking the whole record at once is faster than checking each of its strings.
pub(crate) fn text(record: &[u8]) -> Result<&str, String> {
    // A Schema Registry's serializers put a zero and the four bytes of the schema's id first.
    if let [0, _, _, _, _, rest @ ..] = record {
        let json = str::from_utf8(rest).ok().filter(|it| it.trim_start().starts_with(['{', '[']));
        return json.ok_or_else(|| "it has the prefix of a Schema Registry, and no JSON after it: for Avro or Protobuf, give the source a `decode`".into());
    }
    let text =
        str::from_utf8(record).map_err(|error| format!("it is not JSON in UTF-8: {error}"))?;
    Ok(text.trim_start_matches('\u{feff}'))
}

/// The line within the record would be mistaken for that of its file.
pub(crate) fn json_error(error: &serde_json::Error) -> String {
    error.to_string().replace(" at line 1 column ", " at column ")
}

/// Applies a setting. A single source takes it in any case. After a merge, it goes to each source that
/// lacks it, so that each keeps what it was given before.
pub(crate) fn set_on_sources<S, V: Clone>(
    sources: &mut [S],
    field: fn(&mut S) -> &mut Option<V>,
    value: &V,
) {
    let is_single = sources.len() == 1;
    for setting in sources.iter_mut().map(field) {
        if is_single || setting.is_none() {
            *setting = Some(value.clone());
        }
    }
}
