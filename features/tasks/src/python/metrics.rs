//! Passes the metrics of Python programs to the recorder of their node.

use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;

use metrics::{Gauge, gauge};
use mobula_actors::Fault;
use parking_lot::Mutex;
use serde::Deserialize;

use crate::limits::{METRIC_BYTES_MAX, METRIC_SERIES_MAX};

/// The name of these requests among the requests to features.
pub(super) const FEATURE: &str = "metrics";

/// There is one recorder for all nodes of a program, and it never forgets a series.
static RECORDED: LazyLock<Mutex<Recorded>> = LazyLock::new(Mutex::default);

/// A name, and the values of the labels.
type Series = (String, BTreeMap<String, String>);

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Operation {
    Add,
    Set,
}

#[derive(Default)]
struct Recorded {
    gauges: HashMap<Series, Gauge>,
}

/// Applies all changes that it can, and returns the error of the first one that is refused.
pub(super) fn record(json: &[u8]) -> Result<(), Fault> {
    let changes: Vec<(String, BTreeMap<String, String>, Operation, f64)> =
        serde_json::from_slice(json)?;
    let (mut recorded, mut result) = (RECORDED.lock(), Ok(()));
    for (name, labels, operation, value) in changes {
        let applied = recorded.gauge((name, labels)).map(|gauge| match operation {
            Operation::Add => gauge.increment(value),
            Operation::Set => gauge.set(value),
        });
        result = result.and(applied);
    }
    result
}

impl Recorded {
    fn gauge(&mut self, series: Series) -> Result<&Gauge, Fault> {
        if !self.gauges.contains_key(&series) {
            self.check(&series)?;
            let (name, labels) = &series;
            let gauge = gauge!(name.clone(), labels);
            self.gauges.insert(series.clone(), gauge);
        }
        Ok(&self.gauges[&series])
    }

    fn check(&self, (name, labels): &Series) -> Result<(), Fault> {
        let label_bytes: usize =
            labels.iter().map(|(label, value)| label.len() + value.len()).sum();
        let why = if name.starts_with("mobula_") {
            "names that begin with `mobula_` are reserved".into()
        } else if name.len() + label_bytes > METRIC_BYTES_MAX {
            format!("its name and labels exceed {METRIC_BYTES_MAX} bytes")
        } else if self.gauges.len() >= METRIC_SERIES_MAX {
            format!("the node has {METRIC_SERIES_MAX} series already: use fewer values of labels")
        } else {
            return Ok(());
        };
        Err(Fault::new(format!("cannot record the metric {name:.100}: {why}")))
    }
}
