//! The definition of a stream, with its types erased.

use std::collections::{BTreeMap, HashSet};
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Wire;
use mobula_connectors::Input;

use crate::declared::Reach;
use crate::declared::columns::Columns;
use crate::declared::retractions::{Retractions, Trail};
use crate::declared::shape::Shape;
use crate::destination::Destination;
use crate::format::Computed;
use crate::limits::{
    BAD_SHARE_DEFAULT, CHECKPOINT_INTERVAL, CHECKPOINT_INTERVAL_WITH_FILES, MEMORY_BYTES_DEFAULT,
    NAME_BYTES_MAX, STAGES_MAX, WORKERS_MAX,
};
use crate::steps::passages::Sieve;
use crate::steps::plain::flatten;
use crate::steps::{Keyed, Step};
use crate::time::{Millis, NEVER};
use crate::windows::Lateness;

/// The version of the letters in the frames between sites. Nodes of other versions get no share of the work.
const SITES_VERSION: u8 = 7;

pub(crate) struct Graph {
    pub(crate) sources: Vec<SourceSpec>,
    pub(crate) stages: Vec<Box<dyn Keyed>>,
    /// The steps before the first keyed stage, which readers run, and then those after each stage.
    pub(crate) steps: Vec<Vec<Box<dyn Step>>>,
    pub(crate) sinks: Vec<Destination>,
    /// For each sink of results, the number of stages before it and whether it only appends.
    pub(crate) writes: Vec<(usize, bool)>,
    pub(crate) retractions: Retractions,
    /// The columns of each stage that has named columns.
    pub(crate) columns: BTreeMap<usize, Columns>,
    /// The field by which each top list ranks, if that is known.
    pub(crate) scores: BTreeMap<usize, String>,
    /// These two steps take batches of `SetAside`.
    pub(crate) bad: Option<Box<dyn Step>>,
    pub(crate) late: Option<Box<dyn Step>>,
    /// The number of the sink for the archive.
    pub(crate) archive: Option<usize>,
    /// Earlier events only build the state.
    pub(crate) output_from: Millis,
    pub(crate) bad_share: f64,
    pub(crate) memory_bytes: u64,
    pub(crate) lateness: Lateness,
    pub(crate) deadline: Option<Duration>,
    /// The number of steps that turn one event into several.
    flattenings: usize,
    /// The number of steps that may drop the results of windows.
    sieves: usize,
    pub(crate) workers_per_node: Option<usize>,
    pub(crate) checkpoint_interval: Option<Duration>,
    /// What the methods of the definition have refused.
    pub(crate) mistakes: Vec<String>,
    /// What they have accepted, although it is probably not meant.
    pub(crate) warnings: Vec<String>,
}

pub(crate) struct SourceSpec {
    pub(crate) input: Box<dyn Input>,
    pub(crate) layout: Layout,
    /// Takes a batch of `Bytes`, keeps its order, and sets the times of the events that have their own.
    pub(crate) decode: Box<dyn Step>,
    pub(crate) timing: Timing,
    /// It is set if the source feeds the right-hand input of a join.
    pub(crate) side: Option<Arc<Side>>,
}

/// The right-hand input of a join, whose events bypass the stages before the join.
pub(crate) struct Side {
    pub(crate) steps: Vec<Box<dyn Step>>,
    /// The stage that gets their events.
    pub(crate) stage: usize,
}

/// What [`Graph::end_branch`] needs to know of where a branch begins.
pub(crate) struct Fork {
    stages: usize,
    steps: usize,
    retractions: Vec<usize>,
    trail: Trail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// The records are roughly in the order of their time.
    Log,
    /// The records have to be sorted first.
    Unsorted,
    Archive,
}

/// How the events of a source move event time.
#[derive(Clone)]
pub(crate) struct Timing {
    pub(crate) disorder: Millis,
    pub(crate) idle_after: Option<Millis>,
    /// Whether a function takes the time from each event.
    pub(crate) is_timed: bool,
    /// Events of other times are ignored, because another source has them.
    pub(crate) span: Range<Millis>,
}

impl SourceSpec {
    /// Returns the stage that gets its events.
    pub(crate) fn first_stage(&self) -> usize {
        self.side.as_ref().map_or(0, |side| side.stage)
    }

    pub(crate) fn partition_name(&self, number: u32, count: u32) -> String {
        if count == 1 { self.input.name() } else { format!("{}/{number}", self.input.name()) }
    }
}

impl Timing {
    /// Returns the watermark of a partition whose events have reached a time.
    #[inline]
    pub(crate) fn watermark(&self, reached: Millis) -> Millis {
        (reached - self.disorder).max(self.span.start) - 1
    }
}

impl Graph {
    pub(crate) fn new() -> Self {
        Self {
            sources: Vec::new(),
            stages: Vec::new(),
            steps: vec![Vec::new()],
            sinks: Vec::new(),
            writes: Vec::new(),
            retractions: Retractions::default(),
            columns: BTreeMap::new(),
            scores: BTreeMap::new(),
            bad: None,
            late: None,
            archive: None,
            output_from: NEVER,
            bad_share: BAD_SHARE_DEFAULT,
            memory_bytes: MEMORY_BYTES_DEFAULT,
            lateness: Lateness::default(),
            deadline: None,
            flattenings: 0,
            sieves: 0,
            workers_per_node: None,
            checkpoint_interval: None,
            mistakes: Vec::new(),
            warnings: Vec::new(),
        }
    }

    pub(crate) fn add_step(&mut self, step: Box<dyn Step>) {
        self.steps[self.stages.len()].push(step);
    }

    /// Adds a step that may drop events.
    pub(crate) fn add_filter(&mut self, step: Box<dyn Step>) {
        let Some(kind) = self.kinds().pop() else { return self.add_step(step) };
        self.add_step(Box::new(Sieve { step, kind, number: self.sieves }));
        self.sieves += 1;
    }

    pub(crate) fn add_stage(&mut self, stage: Box<dyn Keyed>) {
        self.add_destination(stage.kind());
        if take(&mut self.retractions.trail).has_changes && stage.declaration().is_some() {
            self.warnings.push(format!(
                "{} follows `changes()`, so it takes each retraction for one more result: unless it allows for `retracted`, put `changes()` and its sink into a `branch`",
                stage.kind()
            ));
        }
        match stage.declaration() {
            Some(_) => self.retractions.under_way.push(self.stages.len()),
            None => self.retractions.end_at(stage.kind()),
        }
        self.stages.push(stage);
        self.steps.push(Vec::new());
    }

    /// Notes that the results of the last stage go to a sink or to the next stage, after the steps so far.
    pub(crate) fn add_destination(&mut self, name: &str) {
        let Some(stage) = self.stages.len().checked_sub(1) else { return };
        let Retractions { ways, trail, .. } = &mut self.retractions;
        let count = self.steps[stage + 1].len().saturating_sub(trail.passive_steps);
        // Functions that are sinks all have the same name.
        let way = ways.entry(stage).or_default().entry(name.to_owned()).or_default();
        way.steps += &trail.digest.clone().unwrap_or_else(|| format!("{count} steps;"));
        way.has_changes |= trail.has_changes;
        trail.passive_steps += 1;
    }

    /// Lets the next stage also get the events of another definition, after the steps of that.
    pub(crate) fn add_sources_of(&mut self, mut other: Self) {
        if !other.stages.is_empty()
            || !other.sinks.is_empty()
            || other.settings() != Self::new().settings()
        {
            let mistake = "the other side of a join has no stage, sink or setting: put those on the first side";
            self.mistakes.push(mistake.into());
        }
        let side = Arc::new(Side { steps: other.steps.swap_remove(0), stage: self.stages.len() });
        let sources = other.sources.into_iter();
        self.sources
            .extend(sources.map(|source| SourceSpec { side: Some(side.clone()), ..source }));
        self.output_from = self.output_from.max(other.output_from);
        self.mistakes.extend(other.mistakes);
        self.warnings.extend(other.warnings);
    }

    /// Returns the shape of some windows. If that is a mistake, another stands in until the definition is checked.
    pub(crate) fn shape_or_mistake(&mut self, shape: Result<Shape, String>) -> Shape {
        shape.unwrap_or_else(|mistake| {
            self.mistakes.push(mistake);
            Shape::Sessions(1)
        })
    }

    /// Adds a step that replaces each `Vec<T>` by its items.
    pub(crate) fn add_flattening<T: Wire>(&mut self) {
        self.add_filter(flatten::<T>(self.flattenings));
        self.flattenings += 1;
    }

    /// Returns the place at which a branch begins, for [`end_branch`](Self::end_branch).
    pub(crate) fn begin_branch(&self) -> Fork {
        let (stages, retractions) = (self.stages.len(), self.retractions.under_way.clone());
        let trail = self.retractions.trail.clone();
        Fork { stages, steps: self.steps[stages].len(), retractions, trail }
    }

    /// Removes and returns the steps since a place.
    pub(crate) fn end_branch(
        &mut self,
        Fork { stages, steps, retractions, trail }: Fork,
    ) -> Vec<Box<dyn Step>> {
        self.retractions.under_way = retractions;
        self.retractions.trail = Trail { passive_steps: trail.passive_steps + 1, ..trail };
        if self.stages.len() != stages {
            self.mistakes
                .push("a branch cannot have a keyed stage: put `by` before or after it".into());
        }
        let own = self.steps.get_mut(stages).filter(|own| own.len() >= steps);
        own.map_or_default(|own| own.split_off(steps))
    }

    /// Returns the number of the new sink.
    pub(crate) fn add_sink(&mut self, sink: Destination) -> usize {
        self.sinks.push(sink);
        self.sinks.len() - 1
    }

    /// Whether a window of a stage is final once it has been sent by code that did not look at its revision. That
    /// is so if the stage leads to sinks, and none of them could make use of a revision. A declared stage
    /// sends each result once if anything after it cannot take a retraction.
    pub(crate) fn sends_once(&self, stage: usize) -> bool {
        if self.stages[stage].declaration().is_some() {
            return self.retractions.obstacle_after(stage).is_some();
        }
        let later = || self.writes.iter().filter(|(stages, _)| *stages > stage);
        !self.lateness.is_stated
            && later().next().is_some()
            && later().all(|(_, only_appends)| *only_appends)
    }

    /// Returns for how long a stage takes late events.
    pub(crate) fn lateness_of(&self, stage: usize) -> Millis {
        if self.is_unrevised_window(stage) { 0 } else { self.lateness.span }
    }

    /// Returns how a stage computes, unless it has handlers.
    pub(crate) fn computed(&self, stage: usize) -> Option<Computed> {
        Some(Computed {
            declaration: self.stages[stage].declaration()?.text.clone(),
            lateness: self.lateness_of(stage),
            route: self.route(stage),
            ways: Some(self.retractions.ways.get(&stage).cloned().unwrap_or_default()),
        })
    }

    /// Returns what is known of the steps after a stage. Stored streams need this to stay as in release 0.5.0.
    fn route(&self, stage: usize) -> String {
        let version = self.retractions.versions.get(&stage).map_or("", String::as_str);
        format!("{} steps {version}", self.steps[stage + 1].len())
    }

    pub(crate) fn source_names(&self) -> Vec<String> {
        self.sources.iter().map(|source| source.input.name()).collect()
    }

    pub(crate) fn source(&self, name: &str) -> Option<&SourceSpec> {
        self.sources.iter().find(|source| source.input.name() == name)
    }

    pub(crate) fn kinds(&self) -> Vec<String> {
        self.stages.iter().map(|stage| stage.kind().to_owned()).collect()
    }

    pub(crate) fn stage_of(&self, kind: &str) -> Option<usize> {
        self.stages.iter().position(|stage| stage.kind() == kind)
    }

    /// Returns a number that is the same on all nodes whose definitions can work together.
    pub(crate) fn shape(&self) -> u32 {
        let stages: Vec<_> = (0..)
            .zip(&self.stages)
            .map(|(n, it)| (it.kind(), it.fields(), it.keep(), self.lateness_of(n), self.route(n)))
            .collect();
        let shape =
            (SITES_VERSION, self.source_names(), self.steps[0].len(), stages, self.sink_names());
        crc32fast::hash(format!("{shape:?} {:?}", self.retractions.ways).as_bytes())
    }

    pub(crate) fn checkpoint_interval(&self) -> Duration {
        let has_files = self.sinks.iter().any(|sink| sink.waits_for_checkpoints());
        let default = if has_files { CHECKPOINT_INTERVAL_WITH_FILES } else { CHECKPOINT_INTERVAL };
        self.checkpoint_interval.unwrap_or(default)
    }

    /// Returns the first mistake in the definition.
    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some(mistake) = self.mistakes.first() {
            return Err(mistake.clone());
        }
        self.kinds().iter().try_for_each(|kind| check_name("kind", kind))?;
        if let Some(kind) = repeated(self.kinds()) {
            return Err(format!("two stages have the kind {kind:?}: give each its own"));
        }
        let exact = self.sinks.iter().filter_map(Destination::connector);
        if let Some(sink) = repeated(exact.map(|sink| sink.name()).collect()) {
            return Err(format!("{sink} is written twice: give each sink its own destination"));
        }
        if self.stages.len() > STAGES_MAX {
            return Err(format!("a stream has at most {STAGES_MAX} keyed stages"));
        }
        if !(0.0..=1.0).contains(&self.bad_share) {
            return Err(format!("`bad_rows_max` is a share from 0 to 1, not {}", self.bad_share));
        }
        if let Some(obstacle) = self.retractions.obstacle_after(0)
            && self.lateness.is_stated
            && self.lateness.span > 0
            && (0..self.stages.len()).all(|stage| self.is_unrevised_window(stage))
        {
            return Err(format!(
                "`lateness` has no effect, because {obstacle} cannot take a result back: put `changes()` before that, or write to PostgreSQL with `upsert`"
            ));
        }
        if let Some(source) = self.sources.iter().find(|source| !source.input.has_positions()) {
            return Err(format!("{} can only be the table of a `lookup`", source.input.name()));
        }
        if self.deadline == Some(Duration::ZERO) {
            return Err("`deadline` must be positive".into());
        }
        if self.workers_per_node.is_some_and(|count| !(1..=WORKERS_MAX).contains(&count)) {
            return Err(format!("`workers` must be from 1 to {WORKERS_MAX}"));
        }
        Ok(())
    }

    fn is_unrevised_window(&self, stage: usize) -> bool {
        let reach = self.stages[stage].declaration().map(|declaration| declaration.reach);
        matches!(reach, Some(Reach::Window(_))) && self.sends_once(stage)
    }

    /// Returns what holds for a stream as a whole.
    fn settings(&self) -> impl PartialEq + use<> {
        let limits = (self.bad_share, self.memory_bytes, self.deadline, self.lateness.is_stated);
        (limits, self.workers_per_node, self.checkpoint_interval)
    }

    fn sink_names(&self) -> Vec<String> {
        self.sinks.iter().map(|sink| sink.name()).collect()
    }
}

/// Names become parts of URLs, files and Kafka's ids.
pub(crate) fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if is_plain
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.len() <= NAME_BYTES_MAX
    {
        return Ok(());
    }
    Err(format!(
        "the {what} {name:?} must begin with an ASCII letter or digit, and have at most {NAME_BYTES_MAX} bytes of those, `-`, `_` and `.`"
    ))
}

pub(crate) fn repeated(names: Vec<String>) -> Option<String> {
    let mut seen = HashSet::new();
    names.into_iter().find_map(|name| seen.replace(name))
}
