//! The times of a cron pattern in a time zone.

use chrono::{DateTime, SecondsFormat, TimeZone};
use chrono_tz::Tz;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};

use crate::time::Millis;

pub(super) struct Times {
    cron: Cron,
    zone: Tz,
}

impl Times {
    pub(super) fn parse(pattern: &str, zone: &str) -> Result<Self, String> {
        // As in cron, a list of hours names fixed times, which summer time neither skips nor repeats.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let cron = parser.parse(pattern).map_err(|error| {
            format!("{pattern:?} is no cron pattern such as \"0 3 * * *\": {error}")
        })?;
        let unknown = |_| format!("{zone:?} is no time zone such as \"Europe/Berlin\"");
        Ok(Self { cron, zone: zone.parse().map_err(unknown)? })
    }

    /// Returns the first time that is later than `time`.
    pub(super) fn after(&self, time: Millis) -> Option<Millis> {
        Some(self.cron.find_next_occurrence(&self.second(time)?, false).ok()?.timestamp_millis())
    }

    /// Returns the last time that is not later than `time`.
    pub(super) fn latest(&self, time: Millis) -> Option<Millis> {
        Some(self.cron.find_previous_occurrence(&self.second(time)?, true).ok()?.timestamp_millis())
    }

    /// Returns the times from `from` up to `to`.
    pub(super) fn between(&self, from: Millis, to: Millis) -> impl Iterator<Item = Millis> {
        std::iter::successors(self.after(from - 1), |time| self.after(*time))
            .take_while(move |time| *time <= to)
    }

    /// Returns the times that are not later than `time`, the latest first.
    pub(super) fn back_from(&self, time: Millis) -> impl Iterator<Item = Millis> {
        std::iter::successors(self.latest(time), |time| self.latest(time - 1))
    }

    fn second(&self, time: Millis) -> Option<DateTime<Tz>> {
        self.zone.timestamp_opt(time.div_euclid(1_000), 0).single()
    }
}

/// Returns the id of the run of a schedule at a time.
pub(super) fn id(schedule: &str, time: Millis) -> String {
    let time = DateTime::from_timestamp_millis(time).unwrap_or_default();
    format!("{schedule}/{}", time.to_rfc3339_opts(SecondsFormat::Secs, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(pattern: &str, from: &str) -> Vec<String> {
        let times = Times::parse(pattern, "Europe/Berlin").unwrap();
        let from = DateTime::parse_from_rfc3339(from).unwrap().timestamp_millis();
        let runs = std::iter::successors(times.after(from), |time| times.after(*time)).take(3);
        // A timer fires a little late, and has to find its own time again.
        let runs = runs.inspect(|time| assert_eq!(times.latest(time + 1_500), Some(*time)));
        let runs = Vec::from_iter(runs);
        assert!(times.back_from(runs[2]).take(3).eq(runs.iter().rev().copied()), "{runs:?}");
        runs.into_iter().map(|time| id("", time)).collect()
    }

    #[test]
    fn a_time_that_summer_time_skips_or_repeats_runs_once() {
        let spring = ["/2027-03-27T01:30:00Z", "/2027-03-28T01:00:00Z", "/2027-03-29T00:30:00Z"];
        assert_eq!(runs("30 2 * * *", "2027-03-27T00:00:00Z"), spring);
        let autumn = ["/2027-10-30T00:30:00Z", "/2027-10-31T00:30:00Z", "/2027-11-01T01:30:00Z"];
        assert_eq!(runs("30 2 * * *", "2027-10-30T00:00:00Z"), autumn);
        let hourly = ["/2027-10-31T00:00:00Z", "/2027-10-31T01:00:00Z", "/2027-10-31T02:00:00Z"];
        assert_eq!(runs("0 * * * *", "2027-10-30T23:30:00Z"), hourly);
    }
}
