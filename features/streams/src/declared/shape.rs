//! Which windows a time belongs to.

use std::fmt;
use std::ops::Range;

use chrono::{DateTime, NaiveDate, NaiveTime, TimeDelta, TimeZone};
use chrono_tz::Tz;

use crate::limits::{HOPS_MAX, WINDOW_LENGTH_MAX};
use crate::time::{DAY, HOUR, Millis};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A window of this length begins at each multiple of `every`. If the two are equal, they tumble.
    Hopping { length: Millis, every: Millis },
    /// A window lasts from one local midnight to the next.
    Days(Tz),
    /// A window ends this long after its last event. It depends on the other events of its key.
    Sessions(Millis),
}

impl Shape {
    pub(crate) fn hopping(length: Millis, every: Millis) -> Result<Self, String> {
        check_length(length)?;
        if !(1..=length).contains(&every) {
            return Err(format!(
                "windows of {length} ms begin every 1 to {length} ms, not every {every} ms"
            ));
        }
        if length / greatest_common_divisor(length, every) > HOPS_MAX {
            return Err(format!(
                "windows of {length} ms that begin every {every} ms have more than {HOPS_MAX} parts: let them begin less often, at a divisor of their length"
            ));
        }
        Ok(Self::Hopping { length, every })
    }

    pub(crate) fn days(zone: &str) -> Result<Self, String> {
        let unknown =
            |_| format!("there is no time zone {zone:?}: give a name such as \"Europe/Berlin\"");
        zone.parse().map(Self::Days).map_err(unknown)
    }

    pub(crate) fn sessions(gap: Millis) -> Result<Self, String> {
        check_length(gap).map(|()| Self::Sessions(gap))
    }

    /// Returns the stretch around a time whose events are all in the same windows. For sessions, it is the
    /// session that an event would have by itself.
    #[inline]
    pub(super) fn pane_of(self, time: Millis) -> Range<Millis> {
        match self {
            Self::Hopping { length, every } => {
                multiple_around(time, greatest_common_divisor(length, every))
            }
            Self::Days(zone) => {
                day_around(time, zone).unwrap_or_else(|| multiple_around(time, DAY))
            }
            Self::Sessions(gap) => time..time + gap,
        }
    }

    /// Returns the windows of a time in their order, as they are without other events.
    pub(super) fn windows_of(self, time: Millis) -> Vec<Range<Millis>> {
        let Self::Hopping { length, every } = self else { return vec![self.pane_of(time)] };
        let first = multiple_around(time - length, every).end;
        (first..=time).step_by(every as usize).map(|start| start..start + length).collect()
    }

    /// Returns the end of the last window of a time.
    pub(super) fn last_end(self, time: Millis) -> Millis {
        match self {
            Self::Hopping { length, every } => multiple_around(time, every).start + length,
            _ => self.pane_of(time).end,
        }
    }

    /// Returns how far that can be from the time.
    pub(super) fn length_max(self) -> Millis {
        match self {
            Self::Hopping { length, .. } | Self::Sessions(length) => length,
            Self::Days(_) => DAY + 3 * HOUR,
        }
    }

    /// Whether an event at this time or before could have belonged to a window.
    pub(super) fn reaches_back_to(self, window: &Range<Millis>, time: Millis) -> bool {
        match self {
            Self::Sessions(gap) => window.start < time + gap,
            _ => window.start <= time,
        }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hopping { length, every } if length == every => {
                write!(f, "windows of {length} ms")
            }
            Self::Hopping { length, every } => write!(f, "windows of {length} ms every {every} ms"),
            Self::Days(zone) => write!(f, "days in {zone}"),
            Self::Sessions(gap) => write!(f, "sessions with a gap of {gap} ms"),
        }
    }
}

fn check_length(length: Millis) -> Result<(), String> {
    match (1..=WINDOW_LENGTH_MAX).contains(&length) {
        true => Ok(()),
        false => Err(format!("a window lasts from 1 ms to 100 years, not {length} ms")),
    }
}

fn multiple_around(time: Millis, length: Millis) -> Range<Millis> {
    let start = time - time.rem_euclid(length);
    start..start + length
}

/// Returns `None` beyond the range of the calendar.
fn day_around(time: Millis, zone: Tz) -> Option<Range<Millis>> {
    let date = DateTime::from_timestamp_millis(time)?.with_timezone(&zone).date_naive();
    // Where clocks are put back across midnight, a time of the earlier date follows the start of the later one.
    let dates = date.iter_days().take(3);
    let starts: Vec<_> = dates.map(|date| start_of(date, zone)).collect::<Option<_>>()?;
    starts.windows(2).map(|pair| pair[0]..pair[1]).find(|day| day.contains(&time))
}

/// Summer time may skip midnight, and a zone may skip a whole date. The day then begins with the next time that
/// exists.
fn start_of(date: NaiveDate, zone: Tz) -> Option<Millis> {
    let midnight = date.and_time(NaiveTime::MIN);
    let mut times =
        (0..=96).filter_map(|it| midnight.checked_add_signed(TimeDelta::minutes(15 * it)));
    times
        .find_map(|local| zone.from_local_datetime(&local).earliest())
        .map(|it| it.timestamp_millis())
}

fn greatest_common_divisor(first: Millis, second: Millis) -> Millis {
    if second == 0 { first } else { greatest_common_divisor(second, first % second) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_follow_the_clocks_of_their_zone() {
        let at = |text: &str| DateTime::parse_from_rfc3339(text).unwrap().timestamp_millis();
        for (zone, start, hours) in [
            ("Europe/Berlin", "2025-03-30T00:00:00+01:00", 23),
            ("Europe/Berlin", "2025-10-26T00:00:00+02:00", 25),
            ("Asia/Kolkata", "2025-01-01T00:00:00+05:30", 24),
            // Summer time began at midnight, so this day began at one o'clock.
            ("America/Sao_Paulo", "2018-11-04T01:00:00-02:00", 23),
            // The next date did not exist there.
            ("Pacific/Apia", "2011-12-29T00:00:00-10:00", 24),
        ] {
            let (shape, day) = (Shape::days(zone).unwrap(), at(start)..at(start) + hours * HOUR);
            assert_eq!(shape.pane_of(day.start), day, "{zone}");
            assert_eq!(shape.pane_of(day.end - 1), day, "{zone}");
            assert_eq!(shape.pane_of(day.end).start, day.end, "{zone}");
        }
    }

    #[test]
    fn a_time_is_in_each_hopping_window_that_contains_it() {
        let shape = Shape::hopping(10, 4).unwrap();
        assert_eq!(shape.windows_of(9), [0..10, 4..14, 8..18]);
        assert_eq!(shape.windows_of(10), [4..14, 8..18]);
        assert_eq!(shape.windows_of(-1), [-8..2, -4..6]);
        assert_eq!((shape.pane_of(9), shape.last_end(9)), (8..10, 18));
    }
}
