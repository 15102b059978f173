//! Warns before the certificate of this node expires.

use std::path::Path;
use std::time::Duration;

use metrics::gauge;
use mobula_net::Certificate;
use mobula_node::{StatusTable, StatusValue};

use crate::report::now_us;
use crate::text;

/// A certificate is a problem during the last tenth of its life, but not earlier than this before its end.
const WARNING_TIME_MAX: Duration = Duration::from_hours(14 * 24);

/// The file is read each time, since it can be renewed while the node runs.
pub(super) fn report(file: &Path) {
    if let Ok(certificate) = Certificate::load(file) {
        gauge!("mobula_certificate_expiry_seconds").set(certificate.expires_s() as f64);
    }
}

/// Returns a table with a warning if the certificate is about to expire.
pub(super) fn problem(file: &Path, node: &str) -> Option<StatusTable> {
    let certificate = Certificate::load(file).ok()?;
    let expires_s = certificate.expires_s();
    is_ending(certificate.serial() / 1_000, expires_s, now_us() / 1_000_000).then_some(())?;
    let date = text::date(expires_s.saturating_mul(1_000_000));
    let warning = format!(
        "its certificate expires at {date}; renew it, or the node drops out of the cluster"
    );
    let mut table = StatusTable::new("Certificates", ["Node", "Problem"]);
    table.push([node.into(), StatusValue::Warning(warning)]);
    Some(table)
}

fn is_ending(issued_s: u64, expires_s: u64, now_s: u64) -> bool {
    let warning_s = (expires_s.saturating_sub(issued_s) / 10).min(WARNING_TIME_MAX.as_secs());
    expires_s.saturating_sub(now_s) <= warning_s
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_warning_comes_in_the_last_tenth_and_at_most_two_weeks_ahead() {
        let warns = |days: u64, day: u64| super::is_ending(0, days * 86_400, day * 86_400);
        assert_eq!([warns(30, 26), warns(30, 27), warns(30, 31)], [false, true, true]);
        assert_eq!([warns(365, 350), warns(365, 351)], [false, true]);
    }
}
