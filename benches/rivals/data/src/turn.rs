//! The turn of a side in Rust, in a process of its own.

use std::fs;
use std::path::Path;
use std::time::Instant;

use rivals_harness::{Outcome, median};
use tokio::runtime::Runtime;

use crate::{Bench, Who, ours, plain};

/// Short benches are repeated for this long, after a run that warms up.
const REPEAT_S: f64 = 3.0;

/// Prints the input rows per second, and the peak of resident memory.
pub(crate) fn run(who: Who, bench: Bench, input: &Path, output: &Path) -> Outcome<()> {
    let runtime = Runtime::new()?;
    let timed = || -> Outcome<f64> {
        fs::remove_dir_all(output).and_then(|()| fs::create_dir(output))?;
        let began = Instant::now();
        match (who, bench) {
            (Who::Mobula, _) => runtime.block_on(ours::run(bench, input, output))?,
            #[cfg(feature = "sql")]
            (_, Bench::JoinGroup) => {
                runtime.block_on(Box::pin(crate::plain_query::join_group(input, output)))?
            }
            (_, Bench::Images) => plain::images(input, output)?,
            _ => plain::rows(input, output)?,
        }
        Ok(began.elapsed().as_secs_f64())
    };
    let mut seconds = vec![timed()?];
    if matches!(bench, Bench::Rows | Bench::Images) || bench.is_text() {
        seconds.clear();
        while seconds.iter().sum::<f64>() < REPEAT_S {
            seconds.push(timed()?);
        }
    }
    let rate =
        fs::read_to_string(input.with_extension("rows"))?.parse::<f64>()? / median(&mut seconds);
    println!(r#"[{{"value":{rate},"unit":"row/s"}},{{"value":{},"unit":"B"}}]"#, peak_bytes()?);
    Ok(())
}

fn peak_bytes() -> Outcome<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
    Ok(words.nth(1).ok_or("the kernel reports no peak of memory")?.parse::<u64>()? << 10)
}
