//! Opens the input that a pipeline names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::datatypes::DataType;

use super::listing::Listing;
#[cfg(feature = "query")]
use super::query::{Engine, Form, Query};
use super::text::{csv, json, lines};
use super::{
    Format, Outline, Source, Stored, TextOptions, View, batches, files, parquet, partitions, union,
};
use crate::bad::BadRow;
use crate::batch::Batch;
use crate::control::Control;
use crate::error::{DataError, Result};
use crate::output::Output;
use crate::rules::Rules;
use crate::run::Definition;
use crate::storage::Entry;

#[derive(Clone, Debug)]
pub(crate) struct Input {
    pub(crate) origin: Origin,
    pub(crate) views: Vec<View>,
}

#[derive(Clone, Debug)]
pub(crate) enum Origin {
    Files {
        format: Format,
        patterns: Vec<PathBuf>,
        text: TextOptions,
    },
    Batches(Vec<Batch>),
    /// The whole output of another pipeline. It is replaced by its parts before anything is read.
    Step(Arc<Definition>),
    Stored(Stored),
    /// No table of a union or a query is a query itself. That would be a step.
    Union(Vec<(String, Input)>),
    #[cfg(feature = "query")]
    Query {
        form: Form,
        tables: Vec<(String, Input)>,
        engine: Arc<dyn Engine>,
    },
}

#[derive(Clone)]
pub(crate) struct ReadOptions {
    pub(crate) memory_bytes: u64,
    pub(crate) bad_share: f64,
    pub(crate) storage: crate::storage::Settings,
    pub(crate) rules: Rules,
    /// Whether the text is for a folder or a stream that was begun with the guess of encodings.
    pub(crate) guesses_encoding: bool,
    /// The output folder, which is never part of the input.
    pub(crate) excluded: Option<PathBuf>,
    /// The source may end after so many rows. With none at all, only its columns count.
    pub(crate) rows_wanted: Option<u64>,
    /// The files to take of all files that the pattern names.
    pub(crate) only_files: Option<BTreeSet<String>>,
    /// The types that earlier files of the same job had. The types of text files are at least as wide.
    pub(crate) earlier_types: BTreeMap<String, DataType>,
}

/// An input whose columns are known.
pub(crate) enum Opened {
    Source(Arc<dyn Source>),
    #[cfg(feature = "query")]
    Query(Box<(Query, Outline, Vec<View>)>),
}

impl Input {
    /// Its steps must have been replaced.
    pub(crate) fn open(&self, options: &ReadOptions, control: &Control) -> Result<Opened> {
        #[cfg(feature = "query")]
        if let Origin::Query { form, engine, .. } = &self.origin {
            let tables = self.origin.open_tables(options, control)?;
            let query = Query::plan(form, tables, engine.clone(), options, control)?;
            let mut outline =
                self.views.iter().try_fold(query.outline.clone(), |it, view| view.outline(it))?;
            outline.notes.extend(self.note_on_shards());
            return Ok(Opened::Query(Box::new((query, outline, self.views.clone()))));
        }
        self.source(options, control).map(Opened::Source)
    }

    /// Warns if it takes a shard of rows whose order comes from SQL. Even `order by` leaves ties open.
    pub(crate) fn note_on_shards(&self) -> Option<String> {
        let is_shard = |view: &View| matches!(view, View::Shard { .. });
        let note = "SQL may order its rows differently in each run, so its shards can overlap; `materialize` it first";
        if self.views.iter().any(is_shard) && self.origin.has_sql() {
            return Some(note.into());
        }
        self.origin.tables().iter().find_map(|(_, table)| table.note_on_shards())
    }

    pub(crate) fn has_steps(&self) -> bool {
        matches!(self.origin, Origin::Step(_))
            || self.origin.tables().iter().any(|(_, table)| table.has_steps())
    }

    /// `replace` gets each step with its number, from 1. The steps within a step are left to that step.
    pub(crate) fn with_steps_replaced(
        &self,
        replace: &mut dyn FnMut(usize, &Definition) -> Result<Origin>,
    ) -> Result<Self> {
        let (mut input, mut number) = (self.clone(), 0);
        let mut waiting = vec![&mut input.origin];
        while let Some(origin) = waiting.pop() {
            if let Origin::Step(step) = origin {
                number += 1;
                *origin = replace(number, step)?;
            } else {
                waiting.extend(origin.tables_mut().iter_mut().rev().map(|it| &mut it.1.origin));
            }
        }
        Ok(input)
    }

    pub(crate) fn is_query(&self) -> bool {
        #[cfg(feature = "query")]
        return matches!(self.origin, Origin::Query { .. });
        #[cfg(not(feature = "query"))]
        false
    }

    pub(crate) fn source(
        &self,
        options: &ReadOptions,
        control: &Control,
    ) -> Result<Arc<dyn Source>> {
        let rows_wanted =
            self.views.iter().rfold(options.rows_wanted, |it, view| view.rows_needed(it));
        let source =
            self.origin.source(&ReadOptions { rows_wanted, ..options.clone() }, control)?;
        let is_seekable = self.has_row_per_file();
        self.views.iter().try_fold(source, |source, view| view.apply(source, is_seekable))
    }

    /// The files that it names now, and those beside them that it leaves out.
    pub(crate) fn files(
        &self,
        options: &ReadOptions,
        control: &Control,
    ) -> Result<(Vec<Entry>, Vec<String>)> {
        let Origin::Files { format, patterns, .. } = &self.origin else {
            return Ok(Default::default());
        };
        let listing = Listing::of(patterns, *format, options, control)?;
        Ok((listing.files, listing.left_out))
    }

    /// The description that its outline would have, if it [can grow](Self::can_grow).
    pub(crate) fn description(&self) -> String {
        match &self.origin {
            Origin::Files { format, text, .. } if self.can_grow() => {
                format.name().to_owned() + &text.describe()
            }
            _ => "another".into(),
        }
    }

    /// Whether further files only add rows, and change none of the others.
    pub(crate) fn can_grow(&self) -> bool {
        matches!(self.origin, Origin::Files { .. })
            && self.views.iter().all(|it| matches!(it, View::Columns(_)))
    }

    pub(crate) fn has_row_per_file(&self) -> bool {
        matches!(self.origin, Origin::Files { format, .. } if format == Format::Files || format.is_media())
    }
}

impl Origin {
    pub(super) fn source(
        &self,
        options: &ReadOptions,
        control: &Control,
    ) -> Result<Arc<dyn Source>> {
        match self {
            Self::Files { format, patterns, text } => {
                let listing = Listing::of(patterns, *format, options, control)?;
                let bases = listing.bases.clone();
                let source = match format {
                    Format::Parquet => parquet::open(listing),
                    Format::Csv => csv::open(listing, text),
                    Format::JsonLines => json::open(listing, text),
                    Format::Text => lines::open(listing, text),
                    _ => files::open(listing, options.memory_bytes),
                }?;
                let has_partitions = format.is_table() && options.rules >= Rules::FORMAT_2;
                Ok(if has_partitions { partitions::add(source, &bases) } else { source })
            }
            Self::Batches(all) => batches::open(all, options.rules)
                .map_err(|cause| DataError::input(Path::new("the batches"), cause)),
            Self::Stored(stored) => stored.open(control),
            Self::Union(_) => union::of(self.open_tables(options, control)?, options.rules),
            _ => unreachable!("steps and queries run before their rows are read"),
        }
    }

    fn has_sql(&self) -> bool {
        match self {
            #[cfg(feature = "query")]
            Self::Query { form: Form::Sql(_), .. } => true,
            Self::Step(step) => step.input.origin.has_sql(),
            _ => self.tables().iter().any(|(_, table)| table.origin.has_sql()),
        }
    }

    fn open_tables(
        &self,
        options: &ReadOptions,
        control: &Control,
    ) -> Result<Vec<(String, Arc<dyn Source>)>> {
        // The first row of the result, or its types, can depend on all rows of the tables.
        let rows_wanted = options.rows_wanted.filter(|rows| *rows == 0);
        let options = &ReadOptions { rows_wanted, ..options.clone() };
        let open =
            |(name, input): &(String, Input)| Ok((name.clone(), input.source(options, control)?));
        self.tables().iter().map(open).collect()
    }

    fn tables(&self) -> &[(String, Input)] {
        match self {
            Self::Union(tables) => tables,
            #[cfg(feature = "query")]
            Self::Query { tables, .. } => tables,
            _ => &[],
        }
    }

    fn tables_mut(&mut self) -> &mut [(String, Input)] {
        match self {
            Self::Union(tables) => tables,
            #[cfg(feature = "query")]
            Self::Query { tables, .. } => tables,
            _ => &mut [],
        }
    }
}

impl Opened {
    pub(crate) fn outline(&self) -> &Outline {
        match self {
            Self::Source(source) => source.outline(),
            #[cfg(feature = "query")]
            Self::Query(query) => &query.1,
        }
    }

    /// Runs the query, if this is one. Also returns the bad rows of its tables.
    #[cfg_attr(not(feature = "query"), expect(unused_variables))]
    pub(crate) fn into_source(
        self,
        output: &Output,
        stored_plan: StoredPlan,
        control: &Control,
    ) -> Result<(Arc<dyn Source>, Vec<BadRow>)> {
        match self {
            Self::Source(source) => Ok((source, Vec::new())),
            #[cfg(feature = "query")]
            Self::Query(planned) => {
                let (query, _, views) = *planned;
                let bad = query.bad_rows()?;
                let result = query.result(output, stored_plan, control)?;
                Ok((views.iter().try_fold(result, |source, view| view.apply(source, false))?, bad))
            }
        }
    }
}

/// What becomes of the plan that an output folder already has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoredPlan {
    Continued,
    Replaced,
}
