//! The result of a run.

use std::fmt;
use std::path::Path;

use serde::Serialize;

#[derive(Default, Serialize)]
pub struct Report {
    pub device: String,
    pub files: usize,
    pub done_before: usize,
    pub embedded: usize,
    pub skipped: Vec<Skipped>,
    pub files_per_s: f64,
    /// Whether each vector that was compared is that of the plain loop.
    pub exact: bool,
}

#[derive(Serialize)]
pub struct Skipped {
    pub file: String,
    pub why: String,
}

impl Skipped {
    pub fn new(file: &Path, why: String) -> Self {
        Self { file: file.to_string_lossy().into_owned(), why }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { device, files, done_before, embedded, skipped, files_per_s, exact } = self;
        writeln!(f, "{embedded} of {files} files embedded on {device}, {files_per_s:.0} a second")?;
        writeln!(f, "  {done_before} were done before, {} are skipped", skipped.len())?;
        for Skipped { file, why } in skipped {
            writeln!(f, "  skipped {file}: {why}")?;
        }
        writeln!(f, "  {}", if *exact { "exact" } else { "some vectors are WRONG" })
    }
}
