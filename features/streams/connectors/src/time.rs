//! Reads the times that people and records give.

use std::ops::Range;

use chrono::{DateTime, FixedOffset};

/// As milliseconds, these are in the first months of 1970. As seconds, they are from 2001 to 2286.
pub const LIKELY_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;

/// Reads milliseconds since 1970, or what [`iso_time`] reads.
#[must_use]
pub fn parse_time(text: &str) -> Option<i64> {
    text.parse().ok().or_else(|| Some(iso_time(text)?.timestamp_millis()))
}

/// Reads a date or a time in ISO 8601, which is in UTC unless it has an offset.
#[must_use]
pub fn iso_time(text: &str) -> Option<DateTime<FixedOffset>> {
    // The parser needs a full time with an offset, so each possible missing end is tried.
    let completed = |end| [text, end].concat().parse().ok();
    ["", "Z", ":00", ":00Z", "T00:00:00Z"].into_iter().find_map(completed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_usual_forms_give_the_same_time() {
        let ends = ["", "T00:00", " 00:00:00", "t00:00:00.000z", "T05:00:00+05", "T05:30:00+05:30"];
        for text in ends.map(|end| format!("1970-01-02{end}")).iter().chain([&"86400000".into()]) {
            assert_eq!(parse_time(text), Some(86_400_000), "{text}");
        }
        assert_eq!(["", "soon", "1970-02-30"].map(parse_time), [None; 3]);
    }
}
