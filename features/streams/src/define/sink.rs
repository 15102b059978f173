//! Where results go, and how they are encoded.

use std::fmt;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::{Fault, Wire};
use mobula_connectors::{Output, check_size, has_null};
use rmpv::Value;
use rmpv::decode::read_value;

use crate::batch::{Batch, Event, Events, Place, Stamp, typed_mut};
use crate::destination::{Destination, Encoded, Receiver};
use crate::error::{TryAgain, Work, catch_panic};
use crate::graph::Graph;
use crate::steps::scope::SKIPPED_NULL_KEY;
use crate::steps::{Doubt, Remark, Scope, Step};
use crate::time::Millis;

/// So many results with `null` are searched for NaN in each batch. Most nulls are `None`.
const SEARCHED_MAX: usize = 8;
const LOST_NUMBER: &str = "has got `null` in place of NaN or an infinity, which JSON lacks: replace such numbers in a `map`, with `None` if this is right";

type Encode<T> = Box<dyn Fn(&T, &mut Vec<u8>) -> Result<(), Fault> + Send + Sync>;
type Key<T> = Box<dyn Fn(&T) -> String + Send + Sync>;

/// The destination of events of the type `T`, which are written as JSON unless [`encode`](Self::encode) says
/// otherwise. Pass it to [`Stream::write`](crate::Stream::write).
///
/// No method does I/O or fails. A mistake is reported when the stream is run, or when its node starts.
#[must_use]
pub struct Sink<T> {
    destination: Destination,
    /// `None` stands for JSON.
    pub(crate) encode: Option<Encode<T>>,
    key: Option<Key<T>>,
    pub(crate) mistakes: Vec<String>,
}

impl<T: Wire> Sink<T> {
    /// Creates a sink from a connector.
    #[doc(hidden)]
    pub fn new(output: impl Output) -> Self {
        Self::to(Destination::Connector(Box::new(output)))
    }

    /// Encodes events with this function. An error, or more than 512 KiB, sets the event aside, except for
    /// [`TryAgain`]. It is a mistake for a sink that stores fields rather than bytes.
    pub fn encode(
        mut self,
        encode: impl Fn(&T) -> Result<Vec<u8>, Fault> + Send + Sync + 'static,
    ) -> Self {
        if !self.destination.connector().is_some_and(Output::takes_any_bytes) {
            self.mistakes.push(format!(
                "{} has no use for `encode`: change its events with `map`",
                self.destination.name()
            ));
        }
        self.encode = Some(Box::new(move |event, bytes| encode(event).map(|it| bytes.extend(it))));
        self
    }

    /// Gives each record in Kafka a key, which also decides its partition. It is a mistake for other sinks.
    pub fn key(mut self, key: impl Fn(&T) -> String + Send + Sync + 'static) -> Self {
        if !self.destination.connector().is_some_and(Output::has_keys) {
            self.mistakes.push(format!("{} stores no `key`", self.destination.name()));
        }
        self.key = Some(Box::new(key));
        self
    }

    /// Sets an option of the connector, such as `security.protocol` for Kafka. An unknown one is a mistake.
    pub fn option(mut self, name: &str, value: &str) -> Self {
        self.mistakes.extend(match &mut self.destination {
            Destination::Connector(output) => output.set(name, value).err(),
            function => Some(format!("{} has no option {name:?}", function.name())),
        });
        self
    }

    pub(super) fn to(destination: Destination) -> Self {
        Self { destination, encode: None, key: None, mistakes: Vec::new() }
    }

    /// Adds the sink to a graph, and returns the step that gives it the events from a time on.
    pub(crate) fn attach(self, from: Millis, graph: &mut Graph) -> Box<dyn Step> {
        let Self { destination, encode, key, mistakes } = self;
        graph.mistakes.extend(mistakes);
        // The sinks for records that are set aside take all.
        let has_results = from != Millis::MIN;
        let only_appends = has_results && destination.only_appends();
        graph.writes.extend(has_results.then_some((graph.stages.len(), only_appends)));
        if has_results {
            graph.add_destination(&destination.name());
        }
        if has_results && !destination.connector().is_some_and(Output::replaces_items) {
            graph.retractions.end_at(&destination.name());
        }
        let sink = graph.add_sink(destination);
        match &graph.sinks[sink] {
            Destination::Connector(output) => {
                Box::new(Write { name: output.name(), sink, from, only_appends, encode, key })
            }
            Destination::Function(function) => {
                Box::new(Tee { sink, from, function: function.clone() })
            }
        }
    }
}

impl<T> fmt::Debug for Sink<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sink").field(&self.destination.name()).finish()
    }
}

/// Copies the events for a function.
struct Tee {
    sink: usize,
    from: Millis,
    function: Arc<dyn Receiver>,
}

impl Step for Tee {
    fn run<'a>(&'a self, mut batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        scope.outputs[self.sink] =
            Some(self.function.copy(&mut batch, self.sink, self.from, scope));
        Box::pin(ready(Ok(batch)))
    }
}

/// Encodes the events for a connector.
struct Write<T> {
    name: String,
    sink: usize,
    from: Millis,
    only_appends: bool,
    encode: Option<Encode<T>>,
    key: Option<Key<T>>,
}

impl<T: Wire> Step for Write<T> {
    fn run<'a>(&'a self, mut batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        Box::pin(async move {
            let (bad, mut attempts) = (scope.bad.len(), 0);
            while let Err((stamp, why)) = self.encode_all(typed_mut(&mut batch), scope) {
                scope.bad.truncate(bad);
                let reason = format!("an event cannot be encoded for {} now: {why}", self.name);
                scope.wait(reason, stamp.at(Place::Sink(self.sink)), &mut attempts).await;
            }
            scope.end_wait(attempts);
            Ok(batch)
        })
    }
}

impl<T: Wire> Write<T> {
    /// Fails with the event for which the encoder has asked to be tried again.
    fn encode_all(&self, events: &Events<T>, scope: &mut Scope) -> Result<(), (Stamp, String)> {
        // All results share one buffer, which saves an allocation for each.
        let (mut buffer, mut written) = (Vec::new(), Vec::new());
        let (watch, place) = (scope.watch.clone(), Place::Sink(self.sink));
        let _watched = watch.begin(&self.name, place);
        let (refuses_revisions, mut withheld) = (self.only_appends && !scope.lateness.is_stated, 0);
        let checked = scope.repairs.checked.keys.iter().filter(|(sink, _)| *sink == self.name);
        let key_columns: Vec<_> = checked.map(|(_, column)| column.clone()).collect();
        for event in events {
            if !scope.is_output(&event.stamp, self.from)
                || scope.skips_result(event, self.sink, self.from)
            {
                continue;
            }
            if refuses_revisions && event.stamp.is_unexpected_revision() {
                withheld += 1;
                continue;
            }
            watch.enter(&event.stamp);
            let start = buffer.len();
            match catch_panic(|| self.append(event, &key_columns, &mut buffer)).flatten() {
                Ok(end) => written.push((event, end..buffer.len(), start..end)),
                Err(why) => match TryAgain::reason_in(&why) {
                    Some(reason) => return Err((event.stamp.clone(), reason.to_owned())),
                    None => {
                        scope.refuse(event, format!("it cannot be written to {}: {why}", self.name))
                    }
                },
            }
        }
        scope.doubt(&self.name, Doubt::WithheldRevision, withheld);
        let says_null = |json: &[u8]| str::from_utf8(json).is_ok_and(|it| it.contains("null"));
        if self.encode.is_none() && says_null(&buffer) {
            let suspects = written.iter().filter(|(.., place)| says_null(&buffer[place.clone()]));
            if suspects.take(SEARCHED_MAX).any(|(event, ..)| loses_a_number(&event.value)) {
                (scope.tell)(Remark::Warns(format!("{} {LOST_NUMBER}", self.name)));
            }
        }
        let buffer = Bytes::from(buffer);
        let results = written.into_iter().map(|(event, key, place)| Event {
            stamp: event.stamp.clone(),
            value: Encoded(self.key.is_some().then(|| buffer.slice(key)), buffer.slice(place)),
        });
        scope.outputs[self.sink] = Some(Box::new(results.collect::<Events<_>>()));
        Ok(())
    }

    /// Encodes an event and then its key, and returns where that begins. It refuses null in these columns.
    fn append(
        &self,
        event: &Event<T>,
        key_columns: &[String],
        buffer: &mut Vec<u8>,
    ) -> Result<usize, String> {
        let start = buffer.len();
        let encoded = match &self.encode {
            Some(encode) => encode(&event.value, buffer),
            None => serde_json::to_writer(&mut *buffer, &event.value).map_err(Fault::from),
        };
        encoded.map_err(|fault| fault.to_string())?;
        // A record that was set aside is larger as text, and must not be set aside again.
        if self.from != Millis::MIN {
            check_size(&buffer[start..])?;
        }
        if key_columns.iter().any(|column| has_null(&buffer[start..], column)) {
            return Err(SKIPPED_NULL_KEY.into());
        }
        let end = buffer.len();
        self.key.iter().for_each(|key| buffer.extend(key(&event.value).as_bytes()));
        Ok(end)
    }
}

/// Whether an event has NaN or an infinity. This encodes it again as MessagePack, which keeps them.
fn loses_a_number(event: &impl Wire) -> bool {
    let mut serializer = rmp_serde::Serializer::new(Vec::new()).with_human_readable();
    catch_panic(|| event.serialize(&mut serializer).is_ok()) == Ok(true)
        && read_value(&mut &serializer.get_ref()[..]).is_ok_and(|it| has_non_finite(&it))
}

fn has_non_finite(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_non_finite),
        Value::Map(fields) => fields.iter().any(|(_, value)| has_non_finite(value)),
        value => value.as_f64().is_some_and(|number| !number.is_finite()),
    }
}
