//! One run of a job on one node: plans it, processes the missing pieces, and reports.

mod claims;
mod cuts;
mod execution;
mod isolate;
mod meter;
mod types;
mod worker;

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Instant;

use arrow::datatypes::{Metadata, SchemaRef};
use futures::future::BoxFuture;
use mobula_node::{Node, STOP_TIMEOUT};
use mobula_supervision::{Strategy, Supervisor, Tree};
use tokio::sync::oneshot;

use self::claims::Claims;
use self::execution::{Execution, Prepared, Totals};
use crate::control::Control;
use crate::error::{DataError, Result, catch_panic};
use crate::limits::LEFT_OUT_NAMES_MAX;
use crate::listing::Pipelines;
use crate::output::{BAD, Identity, Output, Plan, Summary, storable};
use crate::progress::{self, Observer, Report};
use crate::rules::Rules;
use crate::source::{Input, ReadOptions};
use crate::stage::{self, StageSpec};

/// As much as a main thread has: planning a query recurses deeply.
const STACK_BYTES: usize = 8 << 20;

/// All settings of a pipeline.
pub(crate) struct Definition {
    pub(crate) input: Input,
    pub(crate) options: ReadOptions,
    pub(crate) stages: Vec<StageSpec>,
    pub(crate) piece_rows: Option<u64>,
    pub(crate) samples_types: bool,
    pub(crate) observer: Option<Observer>,
    pub(crate) earlier: Earlier,
}

/// What a job does with the output of earlier runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Earlier {
    Continue,
    MixVersions,
    Overwrite,
}

/// Boxed, so that it is not compiled again in each crate that awaits it.
#[inline(never)]
pub(crate) fn run(
    mut definition: Definition,
    folder: PathBuf,
    node: &Node,
) -> BoxFuture<'_, Result<Report>> {
    Box::pin(async move {
        let Some(listed) = node.extension::<Pipelines>().map(|all| all.add(&folder)) else {
            return supervise(definition, folder, node).await;
        };
        let (observer, observed) =
            (definition.observer.unwrap_or_else(progress::display), listed.clone());
        definition.observer = Some(Box::new(move |progress| {
            observed.observe(progress);
            observer(progress);
        }));
        let result = supervise(definition, folder, node).await;
        listed.finish(&result);
        result
    })
}

async fn supervise(definition: Definition, folder: PathBuf, node: &Node) -> Result<Report> {
    let (began, control) = (Instant::now(), Control::new());
    let output = Output::open(&folder, &definition.options.storage)?;
    let tree = node
        .supervise(Supervisor::spec(Strategy::OneForOne))
        .await
        .map_err(|_| DataError::Stopped)?;
    let stop = StopOnDrop(control.clone(), tree.clone());
    let run = Run {
        definition,
        output,
        node: node.clone(),
        tree,
        control,
        began,
        identity: OnceLock::new(),
        left_out: OnceLock::new(),
    };
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("mobula-job".into()).stack_size(STACK_BYTES);
    // Nobody receives the result of a run that was cancelled.
    let body = move || drop(sender.send(catch_panic(move || run.complete())));
    thread.spawn(body).map_err(|cause| DataError::Thread(cause.to_string()))?;
    let result = tokio::select! {
        result = result => result.map_err(|_| DataError::Stopped)?,
        _ = stop.1.wait() => return Err(DataError::Stopped),
    };
    stop.0.fail(DataError::Stopped);
    stop.1.stop(STOP_TIMEOUT).await;
    result.map_err(DataError::Thread)?
}

struct StopOnDrop(Control, Tree);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.fail(DataError::Stopped);
        let tree = self.1.clone();
        self.0.runtime.spawn(async move { tree.stop(STOP_TIMEOUT).await });
    }
}

struct Run {
    definition: Definition,
    output: Output,
    node: Node,
    tree: Tree,
    control: Control,
    began: Instant,
    /// It is set once the folder may hold nothing but this job.
    identity: OnceLock<Identity>,
    left_out: OnceLock<Vec<String>>,
}

impl Run {
    fn complete(&self) -> Result<Report> {
        let _context = self.control.runtime.enter();
        let mut totals = Totals::default();
        let executed =
            self.prepare().and_then(|it| it.map_or(Ok(()), |it| self.execute(it, &mut totals)));
        let plan = match executed {
            Ok(()) => self
                .finished_plan()?
                .ok_or_else(|| self.output.error("files were removed from it"))?,
            // A node that finishes the job removes the drafts of slower ones.
            Err(error @ (DataError::Input { .. } | DataError::Output { .. })) => {
                self.finished_plan().ok().flatten().ok_or(error)?
            }
            Err(error) => return Err(error),
        };
        self.report(&plan, &totals)
    }

    /// Checks all that can be checked before a row is written. `None` if the job is already finished.
    fn prepare(&self) -> Result<Option<Prepared>> {
        let Self { definition, output, control, .. } = self;
        let overwrites = definition.earlier == Earlier::Overwrite;
        let earlier = if overwrites { None } else { output.plan()? };
        let rules = earlier.map_or(Rules::LATEST, |plan| plan.rules);
        let options = ReadOptions { rules, ..definition.options.clone() };
        let opened = definition.input.open(&options, control)?;
        let outline = opened.outline();
        self.left_out.get_or_init(|| outline.left_out.clone());
        let identity = Identity::new(outline, &definition.stages);
        let starts_anew = overwrites || self.is_corrected(&identity)?;
        if !starts_anew {
            self.identity.get_or_init(|| identity.clone());
        }
        let finished = self.finished_plan()?;
        let stages = stage::start(&definition.stages, &self.tree, control)?;
        let known = (!definition.samples_types)
            .then(|| types::derive(&stages, vec![outline.schema.clone()]))
            .transpose()?;
        if let Some(plan) = finished {
            return known.map_or(Ok(()), |it| self.check_schemas(&plan, &it)).map(|()| None);
        }
        output.storage.check(&output.folder).map_err(|cause| output.error(cause))?;
        let (source, skipped) = opened.into_source(output, starts_anew, control)?;
        let schemas = known.map_or_else(|| types::sample(&stages, &*source), Ok)?;
        // Loading a model can take minutes, in which another node may have begun.
        if overwrites || (starts_anew && self.is_corrected(&identity)?) {
            output.clear()?;
        }
        let identity = self.identity.get_or_init(|| identity).clone();
        let piece_rows = definition
            .piece_rows
            .unwrap_or_else(|| cuts::piece_rows(&definition.input, &stages, source.outline()));
        let cuts = cuts::of(&source.outline().blocks, piece_rows);
        let plan = output.agree_on(&Plan::new(rules, identity.clone(), &schemas, cuts))?;
        self.check_identity(&plan, &identity)?;
        self.check_schemas(&plan, &schemas)?;
        if plan.job.check_versions(&identity).is_err() || plan.check_models(&schemas).is_err() {
            output.mark_as_mixed()?;
        }
        let stored = match &schemas[stages.len()] {
            last if rules < Rules::FORMAT_2 => last.clone(),
            last if stages.is_empty() => storable(last, source.outline().metadata.clone()),
            last => storable(last, Metadata::new()),
        };
        Ok(Some(Prepared { source, skipped, stages, schemas, stored, plan }))
    }

    /// Whether the folder has earlier code that has finished no piece, so that nothing could be mixed.
    fn is_corrected(&self, now: &Identity) -> Result<bool> {
        let differs =
            |plan: Plan| plan.job.check(now).is_ok() && plan.job.check_versions(now).is_err();
        Ok(self.output.plan()?.is_some_and(differs) && !self.output.has_parts()?)
    }

    fn check_identity(&self, plan: &Plan, identity: &Identity) -> Result<()> {
        plan.job.check(identity).map_err(|difference| self.output.changed(difference))?;
        if self.output.is_mixed()? {
            return self.unless_mixed(Err("it has rows of several versions".into()));
        }
        self.unless_mixed(plan.job.check_versions(identity))
    }

    fn check_schemas(&self, plan: &Plan, schemas: &[SchemaRef]) -> Result<()> {
        let columns = plan.check_columns(&schemas[schemas.len() - 1]);
        columns.map_err(|difference| self.output.changed(difference))?;
        self.unless_mixed(plan.check_models(schemas))
    }

    fn unless_mixed(&self, checked: Result<(), String>) -> Result<()> {
        match checked {
            Err(difference) if self.definition.earlier != Earlier::MixVersions => {
                Err(self.output.changed(format!(
                    "{difference} (`mix_versions` would keep its rows and add the rest)"
                )))
            }
            _ => Ok(()),
        }
    }

    fn execute(&self, job: Prepared, totals: &mut Totals) -> Result<()> {
        let claims =
            self.control.block_on(Claims::join(&self.node, &self.tree, &job.plan.id))??;
        let execution = Execution::new(job, &self.definition.options, &self.output, &self.control);
        let display = progress::display();
        let result = execution.run(
            &claims,
            worker::process,
            self.definition.observer.as_ref().unwrap_or(&display),
        );
        *totals = execution.totals();
        result
    }

    /// The stored plan if all its pieces are done. Fails if it is that of another job.
    fn finished_plan(&self) -> Result<Option<Plan>> {
        let Some(identity) = self.identity.get() else { return Ok(None) };
        let Some(plan) = self.output.plan()? else { return Ok(None) };
        self.check_identity(&plan, identity)?;
        Ok(self.output.missing(&plan)?.is_empty().then_some(plan))
    }

    fn report(&self, plan: &Plan, totals: &Totals) -> Result<Report> {
        let parts = (0..plan.pieces())
            .filter_map(|piece| Summary::of(&self.output, plan, piece).transpose());
        let parts = parts.collect::<Result<Vec<_>>>()?;
        self.output.finish(&parts)?;
        let left_out = self.left_out.get().map_or(&[][..], Vec::as_slice);
        Ok(Report {
            rows: parts.iter().map(|part| part.rows).sum(),
            input_rows: plan.rows(),
            bad_rows: parts.iter().map(|part| part.bad_rows).sum(),
            bad_folder: self.output.folder.join(BAD),
            files_left_out: left_out.len(),
            left_out: left_out.iter().take(LEFT_OUT_NAMES_MAX).cloned().collect(),
            pieces: plan.pieces(),
            pieces_written: totals.pieces_written,
            memory_peak_bytes: totals.memory_peak_bytes,
            seconds: self.began.elapsed().as_secs_f64(),
        })
    }
}
