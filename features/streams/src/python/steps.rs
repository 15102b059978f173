//! The steps that compute something from each event by itself.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;

use super::process::{Code, Doing, as_lines, decode, malformed};
use super::{Json, fields, keys};
use crate::batch::{Batch, Event, Events, Place, Stamp, typed};
use crate::define::text;
use crate::error::{Halt, Repair, Work};
use crate::limits::STALL_AFTER;
use crate::steps::plain::each;
use crate::steps::scope::text_if_unrecorded;
use crate::steps::watch::{Stopwatch, pause_for};
use crate::steps::{Remark, Scope, Step};
use crate::time::within;

/// Where a value comes from.
#[derive(Clone, Deserialize)]
#[serde(untagged)]
pub(super) enum Getter {
    Field(String),
    Fields(Vec<String>),
    Function(usize),
}

/// What becomes of that value.
pub(super) enum Purpose {
    Decode,
    Time { unit_ns: u32 },
    Map,
    Filter,
    Key { kind: String },
    SinkKey,
    Encode,
}

/// Several steps that count as one.
pub(super) struct Steps(pub(super) Vec<Box<dyn Step>>);

/// Steps for the records that were set aside, which include the skipped ones.
pub(super) struct Unskipped(pub(super) Steps);

struct Function {
    code: Arc<Code>,
    number: usize,
    purpose: Purpose,
}

impl Getter {
    pub(super) fn step(&self, purpose: Purpose, code: &Arc<Code>) -> Box<dyn Step> {
        match self.clone() {
            Self::Function(number) => Box::new(Function { code: code.clone(), number, purpose }),
            Self::Fields(names) => each("reading fields", move |stamp, event: Json, _| {
                let values: Result<Vec<_>, _> =
                    names.iter().map(|it| keys::field(&event.text, it)).collect();
                let list = values.map(|values| format!("[{}]", values.join(",")).into());
                purpose.apply(stamp, event, list)
            }),
            Self::Field(name) => each("reading a field", move |stamp, event: Json, _| {
                let value =
                    keys::field(&event.text, &name).map(|it| event.text.slice_ref(it.as_bytes()));
                purpose.apply(stamp, event, value)
            }),
        }
    }
}

impl Purpose {
    fn apply(
        &self,
        stamp: &mut Stamp,
        mut event: Json,
        value: Result<Bytes, String>,
    ) -> Result<Option<Json>, String> {
        let key = |json: Bytes| keys::of_value(text(&json)?);
        match self {
            Self::Decode | Self::Map => event = Json::of(value?),
            Self::Filter => return Ok((value? == "true").then_some(event)),
            Self::Time { unit_ns } => {
                let time = value.and_then(|json| fields::time(text(&json)?, *unit_ns));
                stamp.time = time.map_err(|why| format!("it has no time: {why}"))?;
            }
            Self::Key { kind } => {
                event.key = value
                    .and_then(key)
                    .map_err(|why| format!("it has no key for {kind}: {why}"))?;
            }
            // An event that one sink cannot take is still passed on.
            Self::SinkKey => match value.and_then(key) {
                Ok(key) => event.key = key,
                Err(why) => event.encoded = Some(Err(format!("it has no key: {why}"))),
            },
            Self::Encode => event.encoded = Some(value.and_then(|json| bytes_of(&json))),
        }
        Ok(Some(event))
    }

    fn place(&self) -> Place {
        if matches!(self, Self::Decode | Self::Time { .. }) {
            Place::Decoder
        } else {
            Place::Handler
        }
    }
}

impl Function {
    async fn apply(&self, mut events: Events<Json>, scope: &mut Scope) -> Result<Batch, Halt> {
        let place = self.purpose.place();
        events.retain(|event| !scope.skips(event, place));
        let lines = if events.is_empty() {
            Vec::new()
        } else {
            self.call_until_decided(&events, scope).await?
        };
        if lines.len() != events.len() {
            return Err(malformed("it lacks results"));
        }
        let mut results = Events::with_capacity(events.len());
        for (event, line) in events.into_iter().zip(lines) {
            let (text, Event { mut stamp, value }) = (text_if_unrecorded(&event), event);
            match self.purpose.apply(&mut stamp, value, outcome(line)?) {
                Ok(value) => results.extend(value.map(|value| Event { stamp, value })),
                Err(reason) => scope.set_aside(&stamp, text, reason),
            }
        }
        Ok(Box::new(results))
    }

    /// Calls the function again from the event for which it has asked for that.
    async fn call_until_decided(
        &self,
        events: &Events<Json>,
        scope: &mut Scope,
    ) -> Result<Vec<Bytes>, Halt> {
        let (mut lines, mut attempts) = (self.call(events, 0, scope).await?, 0);
        while let Some(line) = lines.pop_if(|line| line.starts_with(b"?")) {
            let stamp =
                &events.get(lines.len()).ok_or_else(|| malformed("it names no event"))?.stamp;
            let reason = decode(&line[1..])?;
            scope.wait(reason, stamp.at(self.purpose.place()), &mut attempts).await;
            lines.extend(self.call(events, lines.len(), scope).await?);
        }
        scope.end_wait(attempts);
        Ok(lines)
    }

    async fn call(
        &self,
        events: &Events<Json>,
        first: usize,
        scope: &mut Scope,
    ) -> Result<Vec<Bytes>, Halt> {
        let process = self.code.process(scope).await?;
        let values = as_lines(events.range(first..).map(|event| &event.value.text));
        let culprit = || {
            let Doing::Event(index) = process.doing()? else { return None };
            Some((
                "a function".to_owned(),
                events.get(first + index)?.stamp.at(self.purpose.place()),
            ))
        };
        let details = json!({});
        let call = process.call(self.number, "each", values, &details);
        naming_slow_events(call, &culprit, &*scope.tell).await.map_err(|halt| match culprit() {
            Some((who, stamp)) => blame(halt, &who, stamp),
            None => halt,
        })
    }
}

impl Step for Function {
    fn run<'a>(&'a self, batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        Box::pin(self.apply(typed(batch), scope))
    }
}

impl Step for Steps {
    fn run<'a>(&'a self, mut batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        Box::pin(async {
            for step in &self.0 {
                batch = step.run(batch, scope).await?;
            }
            Ok(batch)
        })
    }
}

impl Step for Unskipped {
    fn run<'a>(&'a self, batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        Box::pin(async {
            let skipped = std::mem::take(&mut scope.repairs.skipped);
            // Only a letter that the sink itself has refused is skipped here.
            scope.repairs.skipped.extend(skipped.iter().filter(|it| it.is_at_a_sink()).cloned());
            let result = self.0.run(batch, scope).await;
            scope.repairs.skipped = skipped;
            result
        })
    }
}

/// Awaits a call, and lets the status name an event that takes long. `culprit` returns the code that is running,
/// and its event.
pub(super) async fn naming_slow_events<T>(
    call: impl Future<Output = T>,
    culprit: &(dyn Fn() -> Option<(String, Stamp)> + Sync),
    tell: &(dyn Fn(Remark) + Send + Sync),
) -> T {
    let (mut call, mut stopwatch, pause) = (pin!(call), Stopwatch::new(), pause_for(STALL_AFTER));
    loop {
        let answer = within(pause, &mut call).await;
        stopwatch.look(answer.is_none().then(culprit).flatten(), pause);
        stopwatch.remark(culprit).into_iter().for_each(tell);
        if let Some(answer) = answer {
            return answer;
        }
    }
}

/// Makes a halt name its event, so that an operator can skip that.
pub(super) fn blame(halt: Halt, who: &str, stamp: Stamp) -> Halt {
    let reason = format!("in {who}, {}", halt.reason());
    match halt {
        Halt::Crashed { .. } => Halt::Crashed { reason, event: Some(stamp) },
        Halt::Stuck { .. } => Halt::Stuck { reason, repair: Some(Repair::SkipEvent(stamp)) },
        Halt::Transient(_) | Halt::Fenced => halt,
    }
}

/// A line has the result of a function, or `!` and its exception.
pub(super) fn outcome(line: Bytes) -> Result<Result<Bytes, String>, Halt> {
    match line.strip_prefix(b"!") {
        Some(reason) => decode(reason).map(Err),
        None => Ok(Ok(line)),
    }
}

/// Bytes travel as a text with one character for each.
pub(super) fn characters_of(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn bytes_of(json: &[u8]) -> Result<Bytes, String> {
    let characters: String = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    Ok(characters.chars().map(|it| it as u8).collect())
}
