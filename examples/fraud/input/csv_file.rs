//! Reads ratings from a table with the columns `source`, `target`, `rating` and `time`.
//!
//! - C-1: every refusal names the file, and the line and what was expected there.
//! - C-2: what is read into memory is bounded by `EVENTS_MAX` rows and the limits of a table.

use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;

use mobula_tables::{Column, Encoding, Options, Row, Table, TableError};

use crate::domain::event::Event;
use crate::input::{EVENTS_MAX, InputError};

const RATINGS: RangeInclusive<i8> = -10..=10;
/// Dates from 1980 to 2099 as spreadsheets store them, in days since 1900.
const DAYS: RangeInclusive<f64> = 29_221.0..=73_050.0;
const NO_DAYS: &str = "dates or seconds since 1970, not the days that a spreadsheet counts; format the \
                       column as a date and save the table again";

/// What a file has.
#[derive(Debug, PartialEq)]
pub struct Ratings {
    /// At least one, in time order.
    pub events: Vec<Event>,
    /// How the file was understood, for people.
    pub notation: String,
}

/// All the ratings of `file`.
pub fn read(file: &Path, encoding: Option<Encoding>) -> Result<Ratings, InputError> {
    let unreadable = |cause| InputError::Unreadable { file: file.to_path_buf(), cause };
    parse(file, File::open(file).map_err(unreadable)?, encoding)
}

fn parse(file: &Path, bytes: impl Read, encoding: Option<Encoding>) -> Result<Ratings, InputError> {
    ratings(bytes, encoding).map_err(|cause| {
        let file = file.to_path_buf();
        match cause {
            TableError::Unreadable(cause) => InputError::Unreadable { file, cause },
            cause => InputError::Refused { file, cause },
        }
    })
}

fn ratings(bytes: impl Read, encoding: Option<Encoding>) -> Result<Ratings, TableError> {
    let mut options = Options::default();
    options.encoding = encoding;
    let mut table = Table::with_options(bytes, &columns(), &options)?;
    let (mut events, mut assumes_utc) = (Vec::new(), false);
    while let Some(row) = table.next_row()? {
        let time = row.cell(3).time()?;
        assumes_utc |= time.is_zone_assumed();
        events.push(next(&events, &row, time.unix_s())?);
    }
    let layout = table.layout();
    if let Some((expected, found)) = useless(&events) {
        let line = layout.header_line.unwrap_or(0) + 1;
        return Err(TableError::Line { line, expected: expected.into(), found });
    }
    let zone = if assumes_utc { ", times without a zone in UTC" } else { "" };
    Ok(Ratings { events, notation: format!("{layout}{zone}") })
}

/// What was expected and what was found, if the ratings as a whole cannot be meant.
fn useless(events: &[Event]) -> Option<(&'static str, String)> {
    let (Some(first), Some(last)) = (events.first(), events.last()) else {
        return Some(("at least one rating", "the end".into()));
    };
    let days = DAYS.contains(&first.time_s) && DAYS.contains(&last.time_s);
    days.then(|| (NO_DAYS, format!("times from {} to {}", first.time_s, last.time_s)))
}

/// By the names that exports of ratings have.
fn columns() -> [Column; 4] {
    [
        Column::new("source").or("from").or("rater"),
        Column::new("target").or("to").or("rated"),
        Column::new("rating").or("score").or("weight"),
        Column::new("time").or("timestamp").or("datetime").or("date"),
    ]
}

/// The event of a row, which follows `events`.
fn next(events: &[Event], row: &Row<'_>, time_s: f64) -> Result<Event, TableError> {
    let [source, target, rating, time] = [0, 1, 2, 3].map(|at| row.cell(at));
    if events.len() as u64 == EVENTS_MAX {
        return Err(source.refused(format!("the end, after {EVENTS_MAX} ratings")));
    }
    let event = Event {
        source: source.number_in(0..=u64::MAX)?,
        target: target.number_in(0..=u64::MAX)?,
        rating: rating.number_in(RATINGS)?,
        time_s,
    };
    match events.last() {
        _ if time_s < 0.0 => Err(time.refused("a time after the start of 1970")),
        Some(above) if above.time_s > time_s => {
            Err(time.refused("a time not before that of the rating above; sort the rows by time"))
        }
        _ => Ok(event),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CLEAN: &str = "source,target,rating,time\n6,2,4,1482605111.5\n2,6,-10,1482605112\n";

    fn parsed(text: impl AsRef<[u8]>) -> Result<Ratings, InputError> {
        parse(Path::new("in.csv"), text.as_ref(), None)
    }

    fn refusal(text: impl AsRef<[u8]>) -> String {
        parsed(text).unwrap_err().to_string()
    }

    #[test]
    fn a_missing_file_and_a_folder_are_named() {
        for path in ["no-such-file.csv", "."] {
            let said = read(Path::new(path), None).unwrap_err().to_string();
            assert!(said.starts_with(&format!("cannot read {path}: ")), "{said}");
        }
    }

    #[test]
    fn a_file_that_was_saved_in_another_way_has_the_same_events() {
        let events = parsed(CLEAN).unwrap().events;
        let first = Event { source: 6, target: 2, rating: 4, time_s: 1_482_605_111.5 };
        assert_eq!(events[0], first);
        assert_eq!(events[1].rating, -10);
        let rows = CLEAN.split_once('\n').unwrap().1;
        for text in [
            CLEAN.replace(',', "\t"),
            CLEAN.replace(',', ";").replace('.', ","),
            CLEAN.replace('\n', "\r"),
            format!("Ratings of May\n\n{CLEAN},,,\n"),
            rows.to_owned(),
            "Date;Note;Score;To;From\n24.12.2016 18:45:11,5;\"a; b\";4;2;6\n\
             24.12.2016 18:45:12;;-10,0;6;2"
                .to_owned(),
        ] {
            assert_eq!(parsed(&text).unwrap().events, events, "{text:?}");
        }
    }

    #[test]
    fn another_encoding_than_utf_8_needs_its_flag() {
        let text = b"source,target,rating,time,note\n6,2,4,1482605111,caf\xe9\n";
        let said = refusal(text);
        assert!(said.starts_with("in.csv: line 2: ") && said.contains("`--encoding`"), "{said}");
        let read = parse(Path::new("in.csv"), &text[..], Some(Encoding::Windows1252)).unwrap();
        assert_eq!(read.events[0].rating, 4);
    }

    #[test]
    fn one_line_says_how_the_file_was_understood() {
        let text = "From;To;Rating;Date\n6;2;4;24.12.2016\n";
        assert_eq!(
            parsed(text).unwrap().notation,
            "separator `;`, encoding UTF-8, header in line 1, columns `From` as source, `To` as \
             target, rating, `Date` as time, times without a zone in UTC"
        );
    }

    // C-1
    #[test]
    fn a_file_without_usable_ratings_is_refused() {
        assert!(refusal("").starts_with("in.csv: line 1: expected a table"), "{}", refusal(""));
        let said = refusal("a,b\n1,2\n");
        assert!(said.contains("line 1: expected the header `source,target,rating,time`"), "{said}");
        let said = refusal("source,target,rating,time\n");
        assert_eq!(said, "in.csv: line 2: expected at least one rating, found the end");
        let said = refusal("source,target,rating,time\n1,2,3,42728.5\n");
        assert!(said.contains("format the column as a date"), "{said}");
    }

    // C-1
    #[test]
    fn a_wrong_cell_is_refused_with_its_place_and_what_was_expected() {
        let an_id = "a whole number from 0 to 18446744073709551615";
        for (row, column, expected) in [
            ("x,2,3,5", "source", an_id),
            ("-1,2,3,5", "source", an_id),
            ("1,18446744073709551616,3,5", "target", an_id),
            ("1,,3,5", "target", an_id),
            ("1,2,11,5", "rating", "a whole number from -10 to 10"),
            ("1,2,300,5", "rating", "a whole number from -10 to 10"),
            ("1,2,1.5,5", "rating", "a whole number from -10 to 10"),
            ("1,2,3,NaN", "time", "a time such as"),
            ("1,2,3,1e400", "time", "a time such as"),
            ("1,2,3,", "time", "a time such as"),
            ("1,2,3,-5", "time", "a time after the start of 1970"),
            ("1,2,3,3.9", "time", "a time not before that of the rating above"),
        ] {
            let said = refusal(format!("source,target,rating,time\n1,2,3,4\n{row}\n"));
            let start = format!("in.csv: line 3, column `{column}`: expected {expected}");
            assert!(said.starts_with(&start), "{row}: {said}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(tail in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = parsed(&tail);
            let _ = parsed([b"source,target,rating,time\n1,2,3,".to_vec(), tail].concat());
        }
    }
}
