//! `_plan.json`: which job a folder belongs to, and how its input is cut into pieces.
//!
//! The fields of [`Plan`] and [`Identity`] are a stored format, which later releases have to read.
//!
//! - **JP-1** A run continues a folder only if its input, files, stages and layout are those of the
//!   stored plan. The refusal names the first difference.
//! - **JP-2** The cuts of the stored plan count, whatever size of piece a later run asks for.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use arrow::datatypes::{DataType, Schema, SchemaRef};
use serde::{Deserialize, Serialize};

use super::Layout;
use crate::rules::Rules;
use crate::source::Outline;
use crate::stage::StageSpec;
use crate::storage::Entry;

/// The metadata with which a column names the model that has computed it.
pub(crate) const MODEL_KEY: &str = "mobula.model";

/// Part of that name if the files of the model have changed how it is applied.
pub(crate) const CONFIGURED: &str = "as its files say";

/// On Python 3.14 and later, the version of a stage may end with this and the digest that release 0.5.0 computed.
/// That digest depends on line numbers, and is compared only with the plans of that release.
const FORMERLY: &str = ", in release 0.5.0 ";

/// How a run differs from the job that a folder belongs to, in words that are shown to the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Difference(pub(crate) String);

impl From<Difference> for String {
    fn from(difference: Difference) -> Self {
        difference.0
    }
}

/// One round of a job.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    #[serde(rename = "format")]
    pub(crate) rules: Rules,
    /// A random id, by which the nodes that run the job find each other.
    pub(crate) id: String,
    pub(crate) job: Identity,
    columns: Vec<String>,
    #[serde(default)]
    models: BTreeSet<String>,
    /// The first row of each piece, and the number of all rows.
    cuts: Vec<u64>,
    /// The pieces before it belong to earlier rounds.
    #[serde(default)]
    pub(crate) first_piece: usize,
    /// If this round tries bad rows again: for each of its pieces, the earlier piece that has them.
    #[serde(default)]
    pub(crate) retried: Vec<usize>,
    /// Whether this round was begun without the guess of encodings. It needs no format of its own, since a
    /// release that guesses reads the input of such a round alike.
    #[serde(default)]
    pub(crate) strict_encoding: bool,
}

/// The size of each file, and when it was modified in microseconds since 1970.
pub(crate) type Stamps = BTreeMap<String, (u64, i64)>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Identity {
    input: String,
    pub(crate) files: Stamps,
    stages: Vec<String>,
    /// Missing in the plans of earlier versions.
    input_columns: Option<Vec<String>>,
    /// The version of each stage. Format 1 has none.
    #[serde(default)]
    versions: Vec<String>,
    #[serde(default)]
    pub(crate) layout: Layout,
    /// A digest of the order of the files, if that is not the order of their paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    order: Option<String>,
    /// The name and the version of each stage in its steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    steps: Vec<(String, String)>,
}

impl Plan {
    /// `schemas` are those of the input and of the output of each stage.
    pub(crate) fn new(rules: Rules, job: Identity, schemas: &[SchemaRef], cuts: Vec<u64>) -> Self {
        let id = format!("{:032x}", fastrand::u128(..));
        let columns = describe(&schemas[schemas.len() - 1]);
        let models = models(schemas);
        Self {
            rules,
            id,
            job,
            columns,
            models,
            cuts,
            first_piece: 0,
            retried: Vec::new(),
            strict_encoding: true,
        }
    }

    /// Returns the round after this one, which tries the bad rows of some pieces again. `pieces` has the
    /// number of each such piece, and how many bad rows it has.
    pub(crate) fn retrying(&self, pieces: &[(usize, u64)], stages: &[StageSpec]) -> Self {
        let mut cuts = vec![0];
        for (_, rows) in pieces {
            cuts.push(cuts[cuts.len() - 1] + rows);
        }
        let versions = stages.iter().map(StageSpec::version).collect();
        Self {
            id: format!("{:032x}", fastrand::u128(..)),
            // This round reads no files of the input, and its code may have been corrected.
            job: Identity { files: BTreeMap::new(), versions, ..self.job.clone() },
            cuts,
            first_piece: self.pieces().end,
            retried: pieces.iter().map(|(piece, _)| *piece).collect(),
            ..self.clone()
        }
    }

    pub(crate) fn pieces(&self) -> Range<usize> {
        self.first_piece..self.first_piece + self.cuts.len() - 1
    }

    pub(crate) fn rows_of(&self, piece: usize) -> Range<u64> {
        self.cuts[piece - self.first_piece]..self.cuts[piece - self.first_piece + 1]
    }

    pub(crate) fn rows(&self) -> u64 {
        self.cuts[self.cuts.len() - 1]
    }

    pub(crate) fn check_columns(&self, schema: &Schema) -> Result<(), Difference> {
        compare("columns", &self.columns, &describe(schema))
    }

    pub(crate) fn check_models(&self, schemas: &[SchemaRef]) -> Result<(), Difference> {
        // Format 1 names no model, but it is known how its release applied one.
        if self.rules == Rules::FORMAT_1 && self.models.is_empty() {
            return match models(schemas).into_iter().find(|model| model.contains(CONFIGURED)) {
                Some(model) => Err(Difference(format!(
                    "it has mean vectors of 256 tokens, not {model}; state these on the model"
                ))),
                None => Ok(()),
            };
        }
        compare("models", &Vec::from_iter(self.models.clone()), &Vec::from_iter(models(schemas)))
    }

    /// Whether a plan that was read from a folder can be used: this release knows its format, it has
    /// at least one piece, and `retried` is empty or has an entry for each piece.
    pub(super) fn is_valid(&self) -> bool {
        (Rules::FORMAT_1..=Rules::LATEST).contains(&self.rules)
            && matches!(self.cuts[..], [0, _, ..])
            && self.cuts.is_sorted()
            && [0, self.cuts.len() - 1].contains(&self.retried.len())
    }

    /// Checks that this stored plan can stand in for the proposed one. The cuts may differ (JP-2).
    pub(super) fn check(&self, now: &Self) -> Result<(), Difference> {
        if self.rules != now.rules {
            return Err(Difference("another release of Mobula has just begun it".into()));
        }
        self.job.check(&now.job)?;
        if self.retried != now.retried {
            return Err(Difference("another run has just extended it in another way".into()));
        }
        if self.rows() != now.rows() {
            return Err(Difference(format!(
                "its input had {} rows, not {}",
                self.rows(),
                now.rows()
            )));
        }
        Ok(())
    }
}

impl Identity {
    pub(crate) fn new(input: &Outline, stages: &[StageSpec], layout: &Layout) -> Self {
        Self {
            input: input.description.clone(),
            files: Self::stamps(&input.files),
            stages: stages.iter().map(|stage| stage.name.clone()).collect(),
            input_columns: Some(describe(&input.schema)),
            versions: stages.iter().map(StageSpec::version).collect(),
            layout: layout.clone(),
            order: input.order.clone(),
            steps: input.steps.clone(),
        }
    }

    /// The same job with these stages and this layout, whatever its input is now.
    pub(crate) fn with(&self, stages: &[StageSpec], layout: &Layout) -> Self {
        let (stages, versions) =
            stages.iter().map(|stage| (stage.name.clone(), stage.version())).unzip();
        Self { stages, versions, layout: layout.clone(), ..self.clone() }
    }

    /// The same job without the digests of release 0.5.0.
    pub(super) fn without_former_versions(&self) -> Self {
        let mut job = self.clone();
        for version in job.versions.iter_mut().chain(job.steps.iter_mut().map(|(_, it)| it)) {
            version.truncate(present(version).len());
        }
        job
    }

    /// The types of its input, as far as they can be read back from their description.
    pub(crate) fn input_types(&self) -> BTreeMap<String, DataType> {
        let parse = |column: &String| {
            // Both a name and a nested type may contain ": ", so each occurrence is tried.
            let mut splits =
                column.match_indices(": ").map(|(at, _)| (&column[..at], &column[at + 2..]));
            splits.find_map(|(name, kind)| Some((name.to_owned(), kind.parse().ok()?)))
        };
        self.input_columns.iter().flatten().filter_map(parse).collect()
    }

    /// Returns the first difference as the error (JP-1). Versions are left to
    /// [`check_versions`](Self::check_versions), since a user may allow them to differ.
    pub(crate) fn check(&self, now: &Self) -> Result<(), Difference> {
        self.check_reading(&now.input)?;
        Self::check_files(&self.files, &now.files)?;
        if self.order != now.order {
            return Err(Difference("its input had the same files in another order".into()));
        }
        if let (Some(before), Some(now)) = (&self.input_columns, &now.input_columns) {
            compare("input columns", before, now)?;
        }
        if self.layout != now.layout {
            return Err(Difference(format!("it has {}, not {}", self.layout, now.layout)));
        }
        compare("stages", &self.stages, &now.stages)
    }

    pub(crate) fn check_reading(&self, input: &str) -> Result<(), Difference> {
        if self.input != input {
            return Err(Difference(format!("its input was {}, not {input}", self.input)));
        }
        Ok(())
    }

    pub(crate) fn check_files(before: &Stamps, now: &Stamps) -> Result<(), Difference> {
        for name in now.keys().chain(before.keys()) {
            match (before.get(name), now.get(name)) {
                (None, _) => {
                    return Err(Difference(format!(
                        "{name} was not part of its input (`append` would add it)"
                    )));
                }
                (_, None) => {
                    return Err(Difference(format!("{name} is no longer part of the input")));
                }
                (before, after) if before != after => {
                    return Err(Difference(format!("{name} has changed")));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(crate) fn stamps(files: &[Entry]) -> Stamps {
        files.iter().map(|file| (file.name(), (file.bytes, file.modified_us))).collect()
    }

    pub(crate) fn check_versions(&self, now: &Self) -> Result<(), Difference> {
        if let Some(((name, before), (_, now))) =
            self.steps.iter().zip(&now.steps).find(|(a, b)| a.0 != b.0 || !continues(&a.1, &b.1))
        {
            let (before, now) = (present(before), present(now));
            return Err(Difference(format!(
                "its earlier stage {name} had {before}, and now has {now}"
            )));
        }
        // A plan of format 1 has no versions, so nothing is compared.
        let mut stages = (1..).zip(&self.stages).zip(self.versions.iter().zip(&now.versions));
        match stages.find(|(_, (before, now))| !continues(before, now)) {
            Some(((number, name), (before, now))) => {
                let (before, now) = (present(before), present(now));
                Err(Difference(format!("stage {number} ({name}) had {before}, and now has {now}")))
            }
            None => Ok(()),
        }
    }
}

/// The version of a Python stage has a digest of the modules that it imports late, if there are any.
/// Plans up to release 0.5.0 lack that part, so it is not compared with them. Such a plan may
/// instead have the digest that follows [`FORMERLY`].
fn continues(before: &str, now: &str) -> bool {
    let former = now.split_once(FORMERLY).map(|(_, digest)| digest);
    let (before, now) = (present(before), present(now));
    before == now
        || former.is_some_and(|digest| before.ends_with(digest))
        || now.rsplit_once(" with the imports ").is_some_and(|(earlier, _)| earlier == before)
}

/// Returns a version without the digest of release 0.5.0.
fn present(version: &str) -> &str {
    version.split_once(FORMERLY).map_or(version, |(present, _)| present)
}

fn models(schemas: &[SchemaRef]) -> BTreeSet<String> {
    // The first schema is that of the input, whose columns were computed by other jobs.
    let fields = schemas.iter().skip(1).flat_map(|schema| schema.fields());
    fields.filter_map(|field| field.metadata().get(MODEL_KEY).cloned()).collect()
}

fn describe(schema: &Schema) -> Vec<String> {
    schema.fields().iter().map(|field| format!("{}: {}", field.name(), field.data_type())).collect()
}

fn compare(what: &str, before: &[String], now: &[String]) -> Result<(), Difference> {
    if before == now {
        return Ok(());
    }
    Err(Difference(format!("its {what} were [{}], not [{}]", before.join(", "), now.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::continues;

    #[test]
    fn the_former_version_of_a_stage_counts_only_for_the_plans_of_that_release() {
        let now = "code a1 with the imports b2, in release 0.5.0 c3";
        for before in ["code c3", "code a1", "code a1 with the imports b2, in release 0.5.0 d4"] {
            assert!(continues(before, now), "{before}");
        }
        for before in ["code d4", "code a1 with the imports e5, in release 0.5.0 c3"] {
            assert!(!continues(before, now), "{before}");
        }
    }
}
