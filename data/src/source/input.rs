//! Opens the input that a pipeline names.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::listing::Listing;
#[cfg(feature = "query")]
use super::query::{Engine, Query};
use super::{Format, Outline, Source, batches, csv, files, json, parquet, partitions, text};
use crate::bad::BadRow;
use crate::batch::Batch;
use crate::control::Control;
use crate::error::{DataError, Result};
use crate::output::Output;
use crate::rules::Rules;

#[derive(Debug)]
pub(crate) enum Input {
    Files {
        format: Format,
        pattern: PathBuf,
        text_columns: Vec<String>,
    },
    Batches(Vec<Batch>),
    #[cfg(feature = "query")]
    Query {
        text: String,
        tables: Vec<(String, Self)>,
        engine: Arc<dyn Engine>,
    },
}

#[derive(Clone)]
pub(crate) struct ReadOptions {
    pub(crate) memory_bytes: u64,
    pub(crate) bad_share: f64,
    pub(crate) storage: crate::storage::Settings,
    pub(crate) rules: Rules,
    /// The output folder, which is never part of the input.
    pub(crate) excluded: Option<PathBuf>,
}

/// An input whose columns are known.
pub(crate) enum Opened {
    Source(Arc<dyn Source>),
    #[cfg(feature = "query")]
    Query(Box<Query>),
}

impl Input {
    pub(crate) fn open(&self, options: &ReadOptions, control: &Control) -> Result<Opened> {
        #[cfg(feature = "query")]
        if let Self::Query { text, tables, engine } = self {
            let open = |(name, input): &(String, Self)| {
                Ok((name.clone(), input.source(options, control)?))
            };
            let tables = tables.iter().map(open).collect::<Result<_>>()?;
            let query = Query::plan(text, tables, engine.clone(), options, control)?;
            return Ok(Opened::Query(Box::new(query)));
        }
        self.source(options, control).map(Opened::Source)
    }

    pub(crate) fn source(
        &self,
        options: &ReadOptions,
        control: &Control,
    ) -> Result<Arc<dyn Source>> {
        match self {
            Self::Files { format, pattern, text_columns } => {
                let listing = Listing::of(pattern, *format, options, control)?;
                let base = listing.base.clone();
                let source = match format {
                    Format::Parquet => parquet::open(listing),
                    Format::Csv => csv::open(listing, text_columns),
                    Format::JsonLines => json::open(listing),
                    Format::Text => text::open(listing),
                    Format::Files | Format::Images => files::open(listing, options.memory_bytes),
                }?;
                let has_partitions = format.is_table() && options.rules >= Rules::FORMAT_2;
                Ok(if has_partitions { partitions::add(source, &base) } else { source })
            }
            Self::Batches(all) => batches::open(all)
                .map_err(|cause| DataError::input(Path::new("the batches"), cause)),
            #[cfg(feature = "query")]
            Self::Query { .. } => Err(DataError::Invalid(
                "a table cannot be a query; use `with` or a subquery".into(),
            )),
        }
    }

    pub(crate) fn has_row_per_file(&self) -> bool {
        matches!(self, Self::Files { format: Format::Files | Format::Images, .. })
    }
}

impl Opened {
    pub(crate) fn outline(&self) -> &Outline {
        match self {
            Self::Source(source) => source.outline(),
            #[cfg(feature = "query")]
            Self::Query(query) => &query.outline,
        }
    }

    /// Runs the query, if this is one. Also returns the bad rows of its tables.
    #[cfg_attr(not(feature = "query"), expect(unused_variables))]
    pub(crate) fn into_source(
        self,
        output: &Output,
        replaces_plan: bool,
        control: &Control,
    ) -> Result<(Arc<dyn Source>, Vec<BadRow>)> {
        match self {
            Self::Source(source) => Ok((source, Vec::new())),
            #[cfg(feature = "query")]
            Self::Query(query) => {
                let bad = query.bad_rows()?;
                Ok((query.result(output, replaces_plan, control)?, bad))
            }
        }
    }
}
