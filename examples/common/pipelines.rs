//! What the examples with a pipeline share: an input if they are given none, and their result.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use mobula::data::Report;
use mobula::machine::Rng;
use mobula::prelude::Fault;
use serde::Serialize;

/// Returns a folder beside `out`. It is filled only once, so that a second run finds the same files.
pub fn sample_folder(
    out: &Path,
    fill: fn(&Path, &mut Rng) -> Result<(), Fault>,
) -> Result<PathBuf, Fault> {
    let (folder, partial) = (out.with_extension("sample"), out.with_extension("partial"));
    if !folder.exists() {
        fs::create_dir_all(&partial)?;
        fill(&partial, &mut Rng::new(7))?;
        fs::rename(partial, &folder)?;
    }
    Ok(folder)
}

/// The report of a job, and a note on where to find its results.
#[derive(Serialize)]
pub struct Done {
    #[serde(flatten)]
    report: Report,
    #[serde(skip)]
    note: String,
}

impl Done {
    pub fn new(report: Report, note: String) -> Self {
        Self { report, note }
    }
}

impl fmt::Display for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n{}", self.report, self.note)
    }
}
