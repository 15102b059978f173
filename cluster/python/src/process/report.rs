//! Shows what the Python processes of a node use: in a table for the dashboard, and as metrics.

use std::cmp::Reverse;
use std::collections::HashMap;

use metrics::gauge;
use mobula_node::{StatusTable, StatusValue};
use mobula_resources::process::roster::{Census, Measured, Purpose};

/// The number of owners that get metrics of their own. Further owners share the name `other`.
const OWNERS_MAX: usize = 256;

/// The owners for which metrics have been reported. A gauge cannot be removed, so theirs are set to zero
/// once their processes have ended.
#[derive(Default)]
pub(crate) struct Gauges(HashMap<Purpose, Totals>);

#[derive(Default)]
struct Totals {
    processes: u32,
    memory_bytes: u64,
    cpu_milli: u64,
}

/// Returns a row for each Python process, the largest first.
pub(crate) fn table(census: Census) -> StatusTable {
    let columns = ["Owner", "Work", "Process", "Memory", "Cores", "Processor time"];
    let mut table = StatusTable::new("Python workers", columns);
    let mut processes = census.processes;
    processes.sort_by_key(|process| Reverse(process.memory_bytes));
    for Measured { pid, purpose, memory_bytes, cpu_time, cpu_milli } in processes {
        let Some(Purpose { work, owner }) = purpose else { continue };
        table.push([
            owner.into(),
            work.to_string().into(),
            pid.to_string().into(),
            StatusValue::Bytes(memory_bytes),
            StatusValue::Number(cpu_milli as f64 / 1e3),
            StatusValue::Duration(cpu_time),
        ]);
    }
    table
}

impl Gauges {
    pub(crate) fn report(&mut self, census: Census) {
        self.0.values_mut().for_each(|totals| *totals = Totals::default());
        for process in census.processes {
            let Some(mut purpose) = process.purpose else { continue };
            if self.0.len() >= OWNERS_MAX && !self.0.contains_key(&purpose) {
                purpose.owner = "other".into();
            }
            let totals = self.0.entry(purpose).or_default();
            totals.processes += 1;
            totals.memory_bytes += process.memory_bytes;
            totals.cpu_milli += process.cpu_milli;
        }
        for (Purpose { work, owner }, totals) in &self.0 {
            let labels = [("work", work.to_string()), ("owner", owner.to_string())];
            gauge!("mobula_worker_processes", &labels).set(totals.processes);
            gauge!("mobula_worker_memory_bytes", &labels).set(totals.memory_bytes as f64);
            gauge!("mobula_worker_cpu_used_cores", &labels).set(totals.cpu_milli as f64 / 1e3);
        }
    }
}
