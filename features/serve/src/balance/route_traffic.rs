//! The requests, the errors and the latency of each route of a service, for the last ten minutes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use sketches_ddsketch::{Config, DDSketch};

use super::traffic::p99;

/// Periods begin at the same times on all nodes, so that the dashboard can add them up.
const PERIOD_S: u64 = 30;
const PERIODS_MAX: u64 = 20;
/// An application names its routes itself, and each becomes a label of metrics.
const ROUTES_MAX: usize = 256;
/// The routes whose periods fit into one table of the dashboard.
const REPORTED_MAX: usize = 10;

/// By path. A route keeps its figures when an update renews the routes.
#[derive(Default)]
pub(crate) struct Routes(Mutex<BTreeMap<String, Arc<RouteTraffic>>>);

/// The oldest period comes first.
#[derive(Default)]
pub(crate) struct RouteTraffic(Mutex<VecDeque<Period>>);

/// One period of one route.
pub(crate) struct RouteFigures {
    pub(crate) route: String,
    pub(crate) began: SystemTime,
    pub(crate) requests: u64,
    /// The responses with a status of 500 or more.
    pub(crate) errors: u64,
    /// From the arrival to the headers of the response.
    pub(crate) p99: Option<Duration>,
}

struct Period {
    number: u64,
    errors: u64,
    seconds: DDSketch,
}

impl Routes {
    pub(crate) fn of(&self, path: &str) -> Arc<RouteTraffic> {
        self.0.lock().entry(path.to_owned()).or_default().clone()
    }

    pub(crate) fn admits(&self, path: &str) -> bool {
        let routes = self.0.lock();
        routes.len() < ROUTES_MAX || routes.contains_key(path)
    }

    /// Returns the periods that had requests: first of the routes with errors, and then of the busiest.
    pub(crate) fn figures(&self, now: SystemTime) -> Vec<RouteFigures> {
        let mut routes = Vec::new();
        for (route, traffic) in self.0.lock().iter() {
            let periods = traffic.0.lock();
            routes.push(Vec::from_iter(
                periods.iter().filter(|it| it.is_recent(number_at(now))).map(|period| {
                    RouteFigures {
                        route: route.clone(),
                        began: UNIX_EPOCH + Duration::from_secs(period.number * PERIOD_S),
                        requests: period.seconds.count() as u64,
                        errors: period.errors,
                        p99: p99(&period.seconds),
                    }
                }),
            ));
        }
        routes.sort_by_key(|periods| {
            let total = |of: fn(&RouteFigures) -> u64| periods.iter().map(of).sum::<u64>();
            std::cmp::Reverse((total(|it| it.errors), total(|it| it.requests)))
        });
        routes.into_iter().take(REPORTED_MAX).flatten().collect()
    }
}

impl RouteTraffic {
    pub(crate) fn add(&self, arrived: SystemTime, now: SystemTime, is_error: bool) {
        let (number, mut periods) = (number_at(now), self.0.lock());
        if periods.back().is_none_or(|last| last.number < number) {
            periods.retain(|period| period.is_recent(number));
            periods.push_back(Period {
                number,
                errors: 0,
                seconds: DDSketch::new(Config::defaults()),
            });
        }
        if let Some(period) = periods.back_mut() {
            period.errors += u64::from(is_error);
            period.seconds.add(now.duration_since(arrived).unwrap_or_default().as_secs_f64());
        }
    }
}

impl Period {
    fn is_recent(&self, now: u64) -> bool {
        self.number + PERIODS_MAX > now
    }
}

fn number_at(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / PERIOD_S
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_route_has_its_own_figures_for_ten_minutes() {
        let (routes, at) = (Routes::default(), |seconds| UNIX_EPOCH + Duration::from_secs(seconds));
        routes.of("/a").add(at(1), at(3), false);
        routes.of("/a").add(at(4), at(5), true);
        routes.of("/b").add(at(40), at(41), false);
        let seen = |now| {
            let figures = routes.figures(at(now)).into_iter();
            Vec::from_iter(figures.map(|it| (it.route, it.began, it.requests, it.errors)))
        };
        assert_eq!(seen(50), [("/a".into(), at(0), 2, 1), ("/b".into(), at(30), 1, 0)]);
        assert_eq!(routes.figures(at(50))[0].p99.unwrap().as_secs_f64().round() as u64, 2);
        assert_eq!(seen(610).len(), 1);
    }

    #[test]
    fn the_routes_are_bounded_and_a_rare_one_with_errors_is_reported() {
        let (routes, now) = (Routes::default(), SystemTime::now());
        routes.of("/rare").add(now, now, true);
        for number in (1..ROUTES_MAX).chain(1..ROUTES_MAX) {
            routes.of(&format!("/{number}")).add(now, now, false);
        }
        assert!(routes.admits("/rare") && !routes.admits("/further"));
        let figures = routes.figures(now);
        assert_eq!((&*figures[0].route, figures.len()), ("/rare", REPORTED_MAX));
    }
}
