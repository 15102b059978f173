//! One round of a job: plans it, checks that the folder belongs to it, and processes its pieces.
//!
//! Several nodes may run the same round at once. Each proposes a plan, and all follow the one that was
//! stored first.
//!
//! - **JR-1** The output of earlier runs is removed only after the input has been opened and the stages
//!   have been tried, so a mistake that these checks find destroys nothing.
//! - **JR-2** Rows of different versions of the stages share a folder only with `mix_versions`. The
//!   folder is then marked, and every later run that continues it needs that option too.
//! - **JR-3** A folder whose job differs only in its versions, and has finished no piece, starts anew.
//! - **JR-4** If a job that overwrites is killed in its steps, the next run of the same job completes the
//!   replacement. Any other job finds the earlier output as it was.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use arrow::datatypes::Schema;

use super::claims::Claims;
use super::cuts;
use super::execution::Execution;
use super::meter::Counter;
use super::pieces::{Feed, Pieces};
use super::probe::{self, Probed, Sampling};
use super::site::{Definition, Site};
use super::steps::Steps;
use super::types::Types;
use crate::bad::BadRow;
use crate::categories::{is_ordered, is_ordered_text};
use crate::error::{DataError, Result};
use crate::output::{Difference, Identity, Layout, Output, Plan, Summary, common_schema};
use crate::progress;
use crate::rules::Rules;
use crate::source::{Input, Opened, ReadOptions, Source, StoredPlan};
use crate::stage::Stage;

/// Where a job writes, and how.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) folder: PathBuf,
    pub(crate) layout: Layout,
    pub(crate) earlier: Earlier,
    pub(crate) appends: bool,
    pub(crate) retries_bad: bool,
}

/// What a job does with the output of earlier runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Earlier {
    Continue,
    MixVersions,
    Overwrite,
}

/// The rounds before one, and their pieces.
#[derive(Clone, Copy, Default)]
pub(super) struct Past<'a> {
    pub(super) plans: &'a [Plan],
    pub(super) parts: &'a [Summary],
}

/// What the rounds of one run share.
pub(super) struct Rounds<'a> {
    pub(super) definition: &'a Definition,
    pub(super) target: &'a Target,
    pub(super) output: Output,
    pub(super) site: &'a Site,
    pub(super) pieces_written: Counter,
    pub(super) findings: RefCell<Findings>,
    /// They are started on first use, and shared by all rounds.
    stages: OnceCell<Vec<Stage>>,
}

/// What the rounds have noticed, for the report of the job.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) left_out: Vec<String>,
    pub(super) notes: Vec<String>,
    pub(super) memory_peak_bytes: u64,
    /// Whether the output has no rows, and has the columns of an input because its own are unknown.
    pub(super) lacks_columns: bool,
}

/// An input whose rows can be read.
struct Loaded {
    source: Arc<dyn Source>,
    /// The bad rows of its steps, and the bad rows in the tables of its query.
    skipped: Vec<BadRow>,
    derived: Option<Probed>,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(
        definition: &'a Definition,
        target: &'a Target,
        site: &'a Site,
    ) -> Result<Self> {
        let output = Output::open(&target.folder, &definition.options.storage)?;
        Ok(Self {
            definition,
            target,
            output,
            site,
            pieces_written: Counter::default(),
            findings: RefCell::default(),
            stages: OnceCell::new(),
        })
    }

    /// Runs the round after `past` over some files, or over all of the input.
    pub(super) fn read(&self, past: Past<'_>, only_files: Option<BTreeSet<String>>) -> Result<()> {
        let mut identity = None;
        match self.try_read(past, only_files, &mut identity) {
            // A node that finishes the job removes the result of a query, which a slower one may be opening.
            Err(error @ (DataError::Input { .. } | DataError::Output { .. })) => {
                let finished = identity
                    .and_then(|identity| self.finished_plan(past.plans.len(), &identity).ok()?);
                finished.map(drop).ok_or(error)
            }
            result => result,
        }
    }

    /// Runs the round after `past` over the bad rows that `proposed` names.
    pub(super) fn retry(&self, past: Past<'_>, proposed: &Plan) -> Result<()> {
        let Some(stored) = past.parts.iter().find_map(|part| part.schema.clone()) else {
            return Ok(());
        };
        let stages = self.stages()?;
        self.check_against(past)?;
        let types = Types::new(&Probed::blind(stored), stages.len());
        self.include_earlier_types(&types, past)?;
        let plan = self.output.agree_on(past.plans.len(), proposed)?;
        let now = plan.job.with(&self.definition.stages, &self.target.layout);
        self.check_identity(&plan, &now)?;
        self.mark_if_mixed(past.plans.iter().chain([&plan]), &now, None)?;
        // These rows were counted as bad before, so any share of them may fail again.
        let options = ReadOptions { bad_share: 1.0, ..self.definition.options.clone() };
        self.execute(&plan, Feed::Retries(past.parts), &types, &options)
    }

    /// Checks that the stages and the layout are those of the earlier rounds.
    pub(super) fn check_against(&self, past: Past<'_>) -> Result<()> {
        let Some(last) = past.plans.last() else { return Ok(()) };
        self.check_identity(last, &last.job.with(&self.definition.stages, &self.target.layout))
    }

    /// Checks all that can be checked before a row is written, and then runs the round. `known` is set
    /// once the folder may hold nothing but this job.
    fn try_read(
        &self,
        past: Past<'_>,
        only_files: Option<BTreeSet<String>>,
        known: &mut Option<Identity>,
    ) -> Result<()> {
        let Self { definition, output, site, .. } = self;
        let round = past.plans.len();
        let overwrites = self.target.earlier == Earlier::Overwrite && round == 0;
        // A folder keeps the rules of the release that began it, so that its input is read alike.
        let first_plan = if overwrites { None } else { output.plan(0)? };
        let rules = first_plan.map_or(Rules::LATEST, |plan| plan.rules);
        // The columns of an input with steps are known only when the steps have run.
        let has_steps = definition.input.has_steps();
        let mut options = self.read_options(past, rules, only_files);
        options.guesses_encoding |= !overwrites && output.guesses_encoding(round, has_steps)?;
        let opened = (!has_steps).then(|| self.open(&definition.input, &options)).transpose()?;
        let recipe;
        let outline = match &opened {
            Some(opened) => opened.outline(),
            None => {
                recipe = definition.input.recipe(&options, &site.control)?;
                &recipe
            }
        };
        self.findings.borrow_mut().left_out.clone_from(&outline.left_out);
        let identity = Identity::new(outline, &definition.stages, &self.target.layout);
        self.check_against(past)?;
        if overwrites && has_steps {
            output.begin_replacing(&identity)?;
        }
        let overwrites = overwrites || (has_steps && output.is_being_replaced_by(&identity)?);
        let starts_anew = overwrites || (round == 0 && self.is_corrected(&identity)?);
        let finished = if starts_anew {
            None
        } else {
            self.finished_plan(round, known.insert(identity.clone()))?
        };
        if let Some(plan) = finished {
            // Nothing is left to do, but the user must learn if the stages now give other columns.
            let derived = opened.map(|opened| self.derive(&opened)).transpose()?.flatten();
            return derived.map_or(Ok(()), |probed| self.check_schemas(&plan, &probed));
        }
        output.storage.check(&output.folder).map_err(|cause| output.error(cause))?;
        let stored_plan = if starts_anew { StoredPlan::Replaced } else { StoredPlan::Continued };
        let Loaded { source, skipped, derived } = match self.load(opened, &options, stored_plan) {
            // Another node has finished the job, and has removed its steps or the result of its query.
            Err(_) if !starts_anew && self.finished_plan(round, &identity)?.is_some() => {
                return Ok(());
            }
            loaded => loaded?,
        };
        let stages = self.stages()?;
        let sampling = if rules < Rules::FORMAT_3 { Sampling::Thorough } else { Sampling::Quick };
        let probed = match derived {
            Some(probed) => probed,
            None => probe::sample(stages, &*source, sampling)?,
        };
        let types = Types::new(&probed, stages.len());
        self.include_earlier_types(&types, past)?;
        if let Some(last) = past.plans.last() {
            self.refuse_unless_mixing(last.check_models(&probed.all()))?;
        }
        // Only now is anything removed (JR-1). Loading a model can take minutes, in which another node
        // may have begun, so the folder is examined again.
        if overwrites || (starts_anew && self.is_corrected(&identity)?) {
            output.clear(&self.target.layout)?;
        }
        if overwrites && has_steps {
            output.end_replacing(&identity)?;
        }
        *known = Some(identity.clone());
        let piece_rows = definition
            .piece_rows
            .unwrap_or_else(|| cuts::piece_rows(&definition.input, stages, source.outline()));
        let mut proposed = Plan::new(
            rules,
            identity.clone(),
            &probed.all(),
            cuts::of(&source.outline().blocks, piece_rows),
        );
        proposed.first_piece = past.parts.len();
        proposed.strict_encoding = !options.guesses_encoding;
        // The plan that counts may be that of another run, so it has to be checked too.
        let plan = output.agree_on(round, &proposed)?;
        self.check_identity(&plan, &identity)?;
        self.check_schemas(&plan, &probed)?;
        self.mark_if_mixed(past.plans.iter().chain([&plan]), &identity, Some(&probed))?;
        self.execute(&plan, Feed::Source(&*source, &skipped), &types, &options)?;
        self.note_lost_orders(&probed, &types.output());
        self.findings.borrow_mut().lacks_columns =
            probed.is_unknown && types.after(stages.len()).is_none();
        self.findings.borrow_mut().notes.extend(types.notes());
        Ok(())
    }

    fn open(&self, input: &Input, options: &ReadOptions) -> Result<Opened> {
        let opened = input.open(options, &self.site.control)?;
        self.findings.borrow_mut().notes.extend_from_slice(&opened.outline().notes);
        Ok(opened)
    }

    /// Runs the steps, unless the input is open already, and then its query.
    fn load(
        &self,
        opened: Option<Opened>,
        options: &ReadOptions,
        stored_plan: StoredPlan,
    ) -> Result<Loaded> {
        let Self { definition, output, site, .. } = self;
        let mut steps = Steps::new(definition, output, self.target.earlier, site);
        steps.guess_encoding = options.guesses_encoding;
        let opened = opened.map_or_else(|| self.open(&steps.run(stored_plan)?, options), Ok)?;
        self.note_memory(steps.memory_peak_bytes);
        // A mistake in the stages shows before the query takes its time.
        self.stages()?;
        let derived = self.derive(&opened)?;
        let (source, unreadable) = opened.into_source(output, stored_plan, &site.control)?;
        Ok(Loaded { source, skipped: [steps.skipped, unreadable].concat(), derived })
    }

    /// The types of the stages, unless it takes rows to find them.
    fn derive(&self, opened: &Opened) -> Result<Option<Probed>> {
        let derive = || probe::derive(self.stages()?, vec![opened.outline().schema.clone()]);
        (!self.definition.samples_types).then(derive).transpose()
    }

    fn note_memory(&self, bytes: u64) {
        let peak = &mut self.findings.borrow_mut().memory_peak_bytes;
        *peak = bytes.max(*peak);
    }

    fn read_options(
        &self,
        past: Past<'_>,
        rules: Rules,
        only_files: Option<BTreeSet<String>>,
    ) -> ReadOptions {
        // The types come from the last round that has read files, which a retry does not.
        let previous = past.plans.iter().rfind(|plan| plan.retried.is_empty());
        let earlier_types = previous.map_or_default(|plan| plan.job.input_types());
        ReadOptions { rules, only_files, earlier_types, ..self.definition.options.clone() }
    }

    /// The parts of an earlier release have no order either, and the later parts must agree with them.
    fn note_lost_orders(&self, probed: &Probed, written: &Schema) {
        let is_kept = |name| written.fields().find(name).is_some_and(|it| is_ordered_text(it.1));
        let fields = probed.output.fields().iter();
        for field in fields.filter(|field| is_ordered(field) && !is_kept(field.name())) {
            let name = field.name();
            let note = format!(
                "the categories of `{name}` lose their order; make them text, or store their codes"
            );
            self.findings.borrow_mut().notes.push(note);
        }
    }

    fn execute(
        &self,
        plan: &Plan,
        feed: Feed<'_>,
        types: &Types,
        options: &ReadOptions,
    ) -> Result<()> {
        let Site { node, tree, control } = self.site;
        let claims = control.block_on(Claims::join(node, tree, &plan.id))??;
        // The bad rows of a query's tables have already been held against the limit.
        let excused = if let Feed::Source(_, skipped) = feed { skipped.len() as u64 } else { 0 };
        let run = &Execution::new(self.stages()?, types, (plan.rows(), excused), options, control);
        let pieces =
            Pieces { run, feed, plan, output: &self.output, claims, written: &self.pieces_written };
        let result =
            pieces.run(&self.definition.observer.clone().unwrap_or_else(progress::display));
        self.note_memory(run.budget.usage().peak_bytes as u64);
        result
    }

    fn stages(&self) -> Result<&[Stage]> {
        if let Some(stages) = self.stages.get() {
            return Ok(stages);
        }
        let started = self.site.start(self.definition)?;
        Ok(self.stages.get_or_init(|| started))
    }

    fn include_earlier_types(&self, types: &Types, past: Past<'_>) -> Result<()> {
        let included = common_schema(past.parts).and_then(|common| match common {
            Some(schema) => types.include(&schema),
            None => Ok(()),
        });
        included.map_err(|cause| {
            let remedy = "state `types` or a `schema` like the earlier ones, or write the new files to another folder";
            self.output.error(format!("the new rows do not fit its earlier ones: {cause}; {remedy}"))
        })
    }

    /// Whether the folder has earlier code that has finished no piece, so that nothing could be mixed
    /// (JR-3).
    fn is_corrected(&self, now: &Identity) -> Result<bool> {
        let differs =
            |plan: &Plan| plan.job.check(now).is_ok() && plan.job.check_versions(now).is_err();
        let Some(plan) = self.output.plan(0)?.filter(differs) else { return Ok(false) };
        Ok(!self.output.has_parts(&plan)? && self.output.plan(1)?.is_none())
    }

    fn check_identity(&self, plan: &Plan, identity: &Identity) -> Result<()> {
        plan.job.check(identity).map_err(|difference| self.output.changed(difference))?;
        if self.output.is_mixed()? {
            return self
                .refuse_unless_mixing(Err(Difference("it has rows of several versions".into())));
        }
        self.refuse_unless_mixing(plan.job.check_versions(identity))
    }

    /// Types that were inferred from a few rows may differ between runs; the finished pieces count then.
    fn check_schemas(&self, plan: &Plan, probed: &Probed) -> Result<()> {
        if !self.definition.samples_types || plan.rules < Rules::FORMAT_2 {
            plan.check_columns(&probed.output)
                .map_err(|difference| self.output.changed(difference))?;
        }
        self.refuse_unless_mixing(plan.check_models(&probed.all()))
    }

    fn mark_if_mixed<'p>(
        &self,
        mut plans: impl Iterator<Item = &'p Plan>,
        now: &Identity,
        probed: Option<&Probed>,
    ) -> Result<()> {
        let has_other_models =
            |plan: &Plan| probed.is_some_and(|probed| plan.check_models(&probed.all()).is_err());
        let is_mixed =
            plans.any(|plan| plan.job.check_versions(now).is_err() || has_other_models(plan));
        if is_mixed { self.output.mark_as_mixed() } else { Ok(()) }
    }

    /// Turns a difference of versions or models into an error, unless the user allows it (JR-2).
    fn refuse_unless_mixing(&self, checked: Result<(), Difference>) -> Result<()> {
        match checked {
            Err(difference) if self.target.earlier != Earlier::MixVersions => {
                Err(self.output.changed(format!(
                    "{difference} (`mix_versions` would keep its rows and add the rest)"
                )))
            }
            _ => Ok(()),
        }
    }

    /// The stored plan if all its pieces are done. Fails if it is that of another job.
    fn finished_plan(&self, round: usize, identity: &Identity) -> Result<Option<Plan>> {
        let Some(plan) = self.output.plan(round)? else { return Ok(None) };
        self.check_identity(&plan, identity)?;
        Ok(self.output.missing(&plan)?.is_empty().then_some(plan))
    }
}
