//! How an example ends that compares its result with another one.

use std::fmt::Display;
use std::io::Write;
use std::process::ExitCode;

use serde::Serialize;

use crate::output;

/// Prints the result, or why there is none; `differs` is what is wrong with one that is not `exact`.
pub fn end<R: Serialize + Display>(
    result: Result<R, impl Display>,
    json: bool,
    exact: fn(&R) -> bool,
    differs: &str,
) -> ExitCode {
    let report = match result {
        Ok(report) => report,
        Err(failure) => return refuse(1, failure),
    };
    match output::print(json.then(|| serde_json::to_string(&report)), &report) {
        Err(cause) => refuse(1, format_args!("the result cannot be written: {cause}")),
        Ok(()) if exact(&report) => ExitCode::SUCCESS,
        Ok(()) => refuse(1, differs),
    }
}

/// Prints why the example fails, and returns `code`.
pub fn refuse(code: u8, reason: impl Display) -> ExitCode {
    // Without standard error the exit code has to do.
    let _ = writeln!(std::io::stderr(), "error: {reason}");
    ExitCode::from(code)
}
