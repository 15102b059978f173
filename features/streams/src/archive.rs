//! The lines of an archive: each has a record as it was read, and the time at which it was handled.

use std::borrow::Cow;

use bytes::Bytes;
use mobula_connectors::Record;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::batch::Stamp;
use crate::time::Millis;

#[derive(Serialize, Deserialize)]
struct Line<'a> {
    time: Millis,
    /// The time of a late event.
    #[serde(skip_serializing_if = "Option::is_none")]
    own_time: Option<Millis>,
    /// The name of its source, if the stream has several.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    source: Option<Cow<'a, str>>,
    /// A record that is JSON on one line.
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    record: Option<&'a RawValue>,
    /// Any other record.
    #[serde(skip_serializing_if = "Option::is_none")]
    hex: Option<String>,
}

pub(crate) fn line(stamp: &Stamp, source: Option<&str>, bytes: &[u8]) -> Bytes {
    let (time, source) = (stamp.time, source.map(Cow::from));
    let own_time = Some(stamp.own_time()).filter(|own| *own != time);
    // A field that is `null` would be read as a missing one.
    let is_exact =
        |json: &str| json.len() == bytes.len() && !json.contains(['\n', '\r']) && json != "null";
    let record = serde_json::from_slice::<&RawValue>(bytes).ok().filter(|it| is_exact(it.get()));
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    let hex =
        record.is_none().then(|| digits.filter_map(|it| char::from_digit(it.into(), 16)).collect());
    serde_json::to_vec(&Line { time, own_time, source, record, hex })
        .expect("a line has only numbers and text")
        .into()
}

/// Replaces a line by the record that it contains, and returns the own time of a late one.
pub(crate) fn unwrap(record: &mut Record) -> Option<Millis> {
    let bytes = record.value.clone().ok()?;
    let line = serde_json::from_slice::<Line<'_>>(&bytes).ok();
    let content = line.as_ref().and_then(|line| content(line, &bytes));
    record.value = content.ok_or_else(|| "it is no line of an archive".into());
    record.time = line.as_ref().map(|line| line.time);
    line?.own_time
}

fn content(Line { record, hex, .. }: &Line<'_>, line: &Bytes) -> Option<Bytes> {
    if let Some(json) = record {
        return Some(line.slice_ref(json.get().as_bytes()));
    }
    let hex = hex.as_ref()?;
    let bytes =
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    bytes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::PartitionId;

    #[test]
    fn any_record_comes_back_from_one_line() {
        for bytes in [&b"{\"a\": 1.10}"[..], b"{\n}", b" 1", b"null", b"", b"\xff\x00"] {
            let mut stamp = Stamp::of_record(-7, PartitionId { source: 0, number: 0 }, 0);
            stamp.set_own_time(-9);
            let line = line(&stamp, Some("topic"), bytes);
            assert!(!line.contains(&b'\n'));
            let mut record = Record { offset: 0, time: None, value: Ok(line) };
            assert_eq!(unwrap(&mut record), Some(-9));
            assert_eq!((record.time, record.value), (Some(-7), Ok(Bytes::from_static(bytes))));
        }
    }
}
