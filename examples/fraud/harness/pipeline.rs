//! Runs the pipeline: starts its actors, kills two nodes on the way, and gathers what was found.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use mobula::placement::host;
use mobula::prelude::*;
use mobula::supervision::{ChildInfo, ChildState, Event};

use super::chaos::{self, Tally};
use super::crew::{Crew, FRONT};
use super::flags::Flags;
use super::progress::Progress;
use super::report::{Killed, Latency, Placed};
use crate::actors::{
    self, Actors, PartitionMethods, Plan, ScorerMethods, SinkMethods, SourceMethods, UNTIL_ANSWERED,
};
use crate::domain::model::VRAM_BYTES;
use crate::domain::verdict::Counted;
use crate::input::Input;

/// Where in the stream nodes are killed unless a seed draws the points.
const KILL_POINTS: [f64; 2] = [0.4, 0.7];
/// How much of the nodes that are left when one is dead the actors take.
const LOAD: f64 = 0.5;
/// How often the source is asked how far the run has come.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// A pipeline is idle if its sink has counted no event for so long.
const REST: Duration = Duration::from_millis(200);
/// How long the actors may take to stop.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// What a run found.
pub struct Outcome {
    pub counted: Counted,
    pub latency: Option<Latency>,
    pub took: Duration,
    /// Halves that the partitions applied.
    pub applied: u64,
    pub killed: Vec<Killed>,
    pub chaos: Option<Tally>,
    pub placement: Vec<Placed>,
}

struct Pipeline {
    tree: Tree,
    actors: Actors,
    progress: Progress,
}

/// Runs `input` through a pipeline on `crew`.
pub async fn run(flags: &Flags, input: Arc<Input>, crew: &mut Crew) -> Result<Outcome, Fault> {
    let progress = Progress::new(input.len(), crew.nodes(), flags.json);
    let tree = crew.first.supervise(supervisor(&progress)).await?;
    let points = kill_points(flags, input.len());
    let actors = actors::start(&tree, plan(flags, input)).await;
    let actors = actors.map_err(|fault| format!("an actor did not start: {fault}"))?;
    #[cfg(feature = "serve")]
    let _server = match &flags.http {
        Some(address) => Some(crate::http::serve(&actors, &crew.first, address).await?),
        None => None,
    };
    let pipeline = Pipeline { tree, actors, progress };
    let outcome = tokio::select! {
        outcome = pipeline.run(flags, &points, crew) => outcome?,
        Err(error) = pipeline.show() => return Err(format!("the source has ended: {error}").into()),
    };
    pipeline.progress.finish();
    pipeline.tree.stop(STOP_WITHIN).await;
    Ok(outcome)
}

impl Pipeline {
    async fn run(&self, flags: &Flags, points: &[u64], crew: &mut Crew) -> Result<Outcome, Fault> {
        let Actors { source, partitions, sink, .. } = &self.actors;
        let placement = self.placement(crew).await;
        self.progress.placed(&placement);
        let point = |kill: usize| points.get(kill).copied().unwrap_or(u64::MAX);
        let began = Instant::now();
        source.run_until(point(0)).await?;
        let mut killed = Vec::new();
        for kill in 0..points.len() {
            killed.push(self.kill(kill, point(kill + 1), crew).await?);
        }
        let chaos = async {
            let Some(seconds) = flags.chaos else { return Ok::<_, Fault>(None) };
            let (until, seed) = (began + Duration::from_secs(seconds), flags.kill_seed);
            Ok(Some(chaos::run(crew, until, seed.unwrap_or(flags.seed), &self.progress).await?))
        };
        let counted = async { Ok(sink.result().timeout(Duration::MAX).await?) };
        let (counted, chaos) = tokio::try_join!(counted, chaos)?;
        let took = began.elapsed();
        let mut applied = 0;
        for partition in partitions {
            applied += UNTIL_ANSWERED.run(|| partition.applied()).await?;
        }
        let latency = source.figures().await?.latency;
        Ok(Outcome { counted, latency, took, applied, killed, chaos, placement })
    }

    /// Keeps the bar up to date.
    async fn show(&self) -> Result<(), CallError> {
        loop {
            tokio::time::sleep(LOOK_AGAIN).await;
            self.progress.figures(&UNTIL_ANSWERED.run(|| self.actors.source.figures()).await?);
        }
    }

    /// Which actors run on which node.
    async fn placement(&self, crew: &Crew) -> Vec<Placed> {
        let mut nodes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for child in self.tree.children().await {
            let node = child.node.map_or_else(|| "node-1".into(), |node| crew.name(node));
            nodes.entry(node).or_default().push(child.id);
        }
        nodes.into_iter().map(|(node, actors)| Placed { node, actors }).collect()
    }

    /// Waits for the stream to reach the kill point, kills a node, waits until what it had works
    /// again, and brings the node back. `next` is where the source holds after that.
    async fn kill(&self, kill: usize, next: u64, crew: &mut Crew) -> Result<Killed, Fault> {
        let source = &self.actors.source;
        UNTIL_ANSWERED.run(|| source.holding()).await?;
        let (node, lost) = self.victim(kill, crew).await?;
        let (name, before) = (crew.name(node), source.figures().await?);
        self.progress.say(format!("killing {name}, which has {}", lost.join(" ")));
        let killed_at = Instant::now();
        crew.kill(node).await.map_err(|error| format!("{name} could not be killed: {error}"))?;
        self.progress.alive(crew.nodes() - 1);
        source.run_until(next).await?;
        let resumed = tokio::select! {
            resumed = try_join_all(lost.iter().map(|id| self.working(id))) => resumed?,
            idle = self.idle(node) => idle.map(|()| Vec::new())?,
        };
        let recovery = killed_at.elapsed();
        self.progress.say(format!("{name}'s actors work again after {} ms", recovery.as_millis()));
        if next != u64::MAX {
            let wait = crew.revive(node).await?;
            self.progress.alive(crew.nodes());
            self.progress
                .say(format!("{name} is back and hosts again after {} ms", wait.as_millis()));
        }
        let to_partitions = (source.figures().await?.replayed - before.replayed).div_ceil(2);
        let resumed = resumed.into_iter().flatten().next();
        let to_scorer = resumed.map_or(0, |index| before.entered.saturating_sub(index));
        let (recovery_ms, replayed) = (recovery.as_secs_f64() * 1e3, to_partitions + to_scorer);
        Ok(Killed { node: name, actors: lost, recovery_ms, replayed })
    }

    /// The node to kill, and its actors: first a node with partitions, then the node with the
    /// scorer.
    async fn victim(&self, kill: usize, crew: &Crew) -> Result<(NodeId, Vec<String>), Fault> {
        let children = self.tree.children().await;
        let (prefix, what) = if kill == 0 { ("p", "partitions") } else { ("scorer", "the scorer") };
        let node = children
            .iter()
            .filter(|child| child.id.starts_with(prefix))
            .filter_map(|child| child.node)
            .find(|node| crew.can_kill(*node))
            .ok_or_else(|| {
                format!("no node but the first one has {what}, so none can be killed")
            })?;
        let there = children.into_iter().filter(|child| child.node == Some(node));
        let mut lost = Vec::from_iter(there.map(|child| child.id));
        lost.sort();
        Ok((node, lost))
    }

    /// Waits until an actor has processed an event. For the scorer, returns where it has resumed.
    async fn working(&self, id: &str) -> Result<Option<u64>, CallError> {
        let Actors { partitions, scorer, .. } = &self.actors;
        match id.strip_prefix('p').and_then(|number| number.parse::<usize>().ok()) {
            Some(at) => UNTIL_ANSWERED.run(|| partitions[at].working()).await.map(|()| None),
            None => UNTIL_ANSWERED.run(|| scorer.working()).await.map(Some),
        }
    }

    /// Waits until no child is left on `dead`, and the stream holds and has come to rest. The actors
    /// that have not processed an event by then had none to process.
    async fn idle(&self, dead: NodeId) -> Result<(), CallError> {
        let (mut counted, mut since) = (None, Instant::now());
        loop {
            UNTIL_ANSWERED.run(|| self.actors.source.holding()).await?;
            let figures = self.actors.source.figures().await?;
            let is_back = |it: &ChildInfo| it.state == ChildState::Running && it.node != Some(dead);
            let now = self.tree.children().await.iter().all(is_back).then_some(figures.counted);
            if now.is_none() || now != counted {
                (counted, since) = (now, Instant::now());
            } else if since.elapsed() >= REST {
                return Ok(());
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }
}

/// The scorer keeps away from the first node, so that it can be killed.
fn plan(flags: &Flags, input: Arc<Input>) -> Plan {
    let partition_needs = demand(flags.nodes.into(), flags.partitions);
    let mut scorer_needs = Demand::device(0.25).vram(VRAM_BYTES).prefer(DeviceKind::Cuda);
    scorer_needs.cpu_milli = partition_needs.cpu_milli;
    if flags.nodes > 1 {
        scorer_needs = scorer_needs.without_label(FRONT);
    }
    let (rate, partitions) = (flags.rate(), flags.partitions.into());
    Plan { input, rate, partitions, partition_needs, scorer_needs }
}

fn supervisor(progress: &Progress) -> mobula::supervision::SupervisorSpec {
    let progress = progress.clone();
    let starts = Arc::new(Mutex::new(BTreeSet::new()));
    Supervisor::spec(Strategy::OneForOne).on_event(Arc::new(move |event: &Event| {
        // First starts are in the table of placements.
        let mut starts = starts.lock().unwrap_or_else(PoisonError::into_inner);
        let first = matches!(event, Event::Started { id, .. } if starts.insert(id.clone()));
        if !first {
            progress.supervision(event);
        }
    }))
}

/// What one actor asks for: all of them together fit on the nodes that are left when one is dead.
fn demand(nodes: usize, partitions: u16) -> Demand {
    let share = host::detect().share(u32::try_from(nodes).unwrap_or(u32::MAX));
    let left = nodes.saturating_sub(1).max(1) as f64;
    let cores = f64::from(share.cpu_milli) / 1_000.0 * left * LOAD / f64::from(partitions + 1);
    // Few actors on many nodes: none may ask for more than one node has.
    let most = f64::from(share.cpu_milli) / 1_000.0 * LOAD;
    Demand::cpu(cores.min(most) as f32)
}

/// The indexes at which nodes are killed.
fn kill_points(flags: &Flags, events: u64) -> Vec<u64> {
    if flags.no_kill || flags.chaos.is_some() {
        return Vec::new();
    }
    let mut points = KILL_POINTS;
    if let Some(seed) = flags.kill_seed {
        let mut rng = mobula::machine::Rng::new(seed);
        points = [0.2 + 0.35 * rng.unit(), 0.6 + 0.3 * rng.unit()];
    }
    points.iter().map(|point| (events as f64 * point) as u64).collect()
}
