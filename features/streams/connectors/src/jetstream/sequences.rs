//! Asks the server for sequence numbers, mostly through a connection of its own.

use std::time::Duration;

use async_nats::datetime::from_nanos;
use async_nats::jetstream::consumer::{DeliverPolicy, Info, pull};
use async_nats::jetstream::stream::Stream;
use mobula_actors::Fault;

use super::pull::{answer, from_sequence};
use super::settings::Settings;
use crate::Position;
use crate::broker::Place;

/// The server deletes a consumer that only answers a question after this long.
const QUESTION_LIFETIME: Duration = Duration::from_secs(1);
/// The server counts nanoseconds in 64 bits.
const TIME_MAX: i64 = i64::MAX / 1_000_000;

/// Returns the position after the newest message.
pub(super) async fn end(settings: &Settings) -> Result<Position, Fault> {
    let stream = settings.connect().await?;
    Ok(Place::at(stream.cached_info().state.last_sequence + 1).to_string())
}

/// Returns the position before the first message from a time on.
pub(super) async fn at(settings: &Settings, time: i64) -> Result<Position, Fault> {
    let stream = settings.connect().await?;
    let start_time = from_nanos(i128::from(time.clamp(0, TIME_MAX)) * 1_000_000)
        .map_err(|error| Fault::permanent(error.to_string()))?;
    let info = ask(settings, &stream, DeliverPolicy::ByStartTime { start_time }).await?;
    let state = &stream.cached_info().state;
    let next = (info.delivered.stream_sequence + 1).max(state.first_sequence);
    Ok(Place { next, backlog_end: state.last_sequence + 1 }.to_string())
}

/// Returns the time of the oldest message, or without any that of the last one, if earlier ones were deleted.
pub(super) async fn deleted_until(settings: &Settings) -> Result<Option<i64>, Fault> {
    let stream = settings.connect().await?;
    let state = &stream.cached_info().state;
    let time = if state.messages > 0 { state.first_timestamp } else { state.last_timestamp };
    Ok((state.first_sequence > 1).then(|| (time.unix_timestamp_nanos() / 1_000_000) as i64))
}

/// Returns the number of messages of the subject from a sequence number on.
pub(super) async fn lag(settings: &Settings, next: Option<u64>) -> Result<u64, Fault> {
    let stream = settings.connect().await?;
    if settings.get("subject").is_some() {
        return pending(settings, &stream, next).await;
    }
    let state = &stream.cached_info().state;
    Ok((state.last_sequence + 1).saturating_sub(next.unwrap_or(0)).min(state.messages))
}

/// Like [`lag`], through a connection that is open, and exact.
pub(super) async fn pending(
    settings: &Settings,
    stream: &Stream,
    next: Option<u64>,
) -> Result<u64, Fault> {
    Ok(ask(settings, stream, from_sequence(next)).await?.num_pending)
}

/// Only a consumer knows which messages follow a time or match a subject.
async fn ask(settings: &Settings, stream: &Stream, from: DeliverPolicy) -> Result<Info, Fault> {
    let config = pull::Config { inactive_threshold: QUESTION_LIFETIME, ..settings.consumer(from) };
    Ok(answer(stream.create_consumer(config)).await?.cached_info().clone())
}
