//! Tells a JetStream stream from a later one of the same name.
//!
//! Some servers report another time of creation after a restart, so a new time proves nothing, and the messages
//! decide. An identity has that time, a tab, and the sequence number and the time of the newest message.

use async_nats::jetstream::stream::Info;
use mobula_actors::Fault;

use crate::broker::CREATED_ANEW;
use crate::replaced;

/// Implements [`Input::identify`](crate::Input::identify).
pub(super) fn identify(stream: &Info, earlier: Option<&str>) -> Result<String, Fault> {
    if earlier.is_some_and(|earlier| !continues(stream, earlier)) {
        return Err(replaced(CREATED_ANEW));
    }
    let (created, state) = (stream.created.unix_timestamp_nanos(), &stream.state);
    let newest = state.last_timestamp.unix_timestamp_nanos();
    Ok(format!("{created}\t{} {newest}", state.last_sequence))
}

fn continues(stream: &Info, earlier: &str) -> bool {
    let (created, state) = (stream.created.unix_timestamp_nanos(), &stream.state);
    let has_message_from =
        |time: i128| state.messages > 0 && state.first_timestamp.unix_timestamp_nanos() <= time;
    let numbers: Vec<i128> = earlier.split_whitespace().filter_map(|it| it.parse().ok()).collect();
    match numbers[..] {
        [former, ..] if former == created => true,
        // It still has a message that it had then, or it has gone on counting while its messages of that time
        // expired.
        [_, sequence @ (1..), time] => {
            has_message_from(time) || i128::from(state.first_sequence) > sequence
        }
        [_, 0, _] if state.last_sequence == 0 => true,
        // No message was noted, but a new stream has none from before its creation.
        _ => has_message_from(created - 1),
    }
}
