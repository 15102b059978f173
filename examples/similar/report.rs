//! The result of a run.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

#[derive(Debug, Serialize)]
pub struct Report {
    pub device: String,
    pub rows: usize,
    pub dim: usize,
    pub k: u16,
    /// Whether every answer was that of the plain loop.
    pub exact: bool,
    /// Nodes that were killed on the way.
    pub killed: u32,
    pub batches: Vec<Batch>,
}

#[derive(Debug, Serialize)]
pub struct Batch {
    /// Queries that are asked at a time.
    size: usize,
    queries_per_s: f64,
    p99_ms: f64,
}

impl Batch {
    /// `times` has the duration of each search, and is not empty.
    pub fn new(size: usize, mut times: Vec<Duration>) -> Self {
        times.sort_unstable();
        let p99 = times[(times.len() * 99).div_ceil(100) - 1];
        let seconds = times.iter().sum::<Duration>().as_secs_f64();
        let queries_per_s = (times.len() * size) as f64 / seconds;
        Self { size, queries_per_s, p99_ms: p99.as_secs_f64() * 1e3 }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { device, rows, dim, k, exact, killed, batches } = self;
        writeln!(f, "the best {k} of {rows} rows of {dim}, on {device}")?;
        writeln!(f, "  batch    queries/s     p99 ms")?;
        for Batch { size, queries_per_s, p99_ms } in batches {
            writeln!(f, "  {size:>5}  {queries_per_s:>11.1}  {p99_ms:>9.1}")?;
        }
        let answers = if *exact { "all answers exact" } else { "some answers WRONG" };
        writeln!(f, "  {answers}, {killed} of the nodes killed")
    }
}
