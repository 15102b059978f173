//! Five nodes with two trees on the cluster, two of which are cut off for a while: the root of one tree
//! is among the two, that of the other among the three.
//!
//! What is promised: the three start again what was on the two. The two take no root over, and start no
//! child again that is to wait. Soon after the heal one run of each child is left, and whoever lost ended
//! with `Fenced`. Nobody is ever answered by an earlier run than before.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use crate::crew::Crew;
use crate::grove::{Order, children};
use crate::site::Site;
use crate::twin::Run;

const NODES: usize = 5;
const FEW: [usize; 2] = [0, 1];
const MANY: [usize; 3] = [2, 3, 4];
/// The trees, and the hosts of their roots.
const TREES: [(&str, usize); 2] = [("few", FEW[0]), ("many", MANY[0])];
/// How long the cut lasts.
const LASTS: Duration = Duration::from_secs(30);
/// A promise: one run of each child is left within this time after the heal.
const AGREED: Duration = Duration::from_secs(10);
/// How long is waited for what breaks it, to say by how much.
const PATIENCE: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(100);

/// What became of one cut.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Children that were on the two nodes, and those of them that the three started again.
    lost: usize,
    restarted: usize,
    /// Runs that the two nodes started in the cut, of children that were to wait and of the others.
    impatient: usize,
    eager: usize,
    /// Roots that a node saw on the two, of the tree of the three.
    usurped: usize,
    falls: u64,
    /// Runs that ended for another reason than `Fenced`.
    unfenced: Vec<String>,
    /// From the heal until one run of each child was left.
    agreed: Option<Duration>,
}

/// The runs of all children, by host.
type Runs = Vec<Vec<Run>>;

pub async fn run() -> io::Result<Outcome> {
    let mut site = Site::make(NODES).await?;
    let mut crew = Crew::start(&site, NODES, "grove").await?;
    until_all(&mut crew, &Order::Alive, &NODES.to_string()).await?;
    for (tree, root) in TREES {
        crew.tell(root, &Order::Plant(tree.into())).await?;
        for host in 0..NODES {
            crew.tell(host, &Order::Watch(tree.into())).await?;
        }
    }
    let before = runs(&mut crew).await?;
    site.cut(&FEW, &MANY).await?;
    site.cut(&MANY, &FEW).await?;
    tokio::time::sleep(LASTS).await;
    let mut outcome = Outcome::default();
    outcome.judge_the_cut(&before, &runs(&mut crew).await?);
    outcome.usurped = usurped(&mut crew).await?;
    site.heal().await?;
    let healed = Instant::now();
    while outcome.agreed.is_none() && healed.elapsed() < PATIENCE {
        let runs = runs(&mut crew).await?;
        if children_of_all().all(|child| living(&runs, &child).count() == 1) {
            outcome.agreed = Some(healed.elapsed());
            outcome.unfenced = unfenced(&runs);
        } else {
            tokio::time::sleep(LOOK).await;
        }
    }
    for host in 0..NODES {
        outcome.falls += told::<u64>(&mut crew, host, &Order::Falls).await?;
    }
    Ok(outcome)
}

fn children_of_all() -> impl Iterator<Item = String> {
    TREES.into_iter().flat_map(|(tree, _)| children(tree))
}

async fn told<T: DeserializeOwned>(crew: &mut Crew, host: usize, order: &Order) -> io::Result<T> {
    Ok(serde_json::from_str(&crew.tell(host, order).await?)?)
}

async fn runs(crew: &mut Crew) -> io::Result<Runs> {
    let mut all = Vec::new();
    for host in 0..NODES {
        all.push(told(crew, host, &Order::Runs).await?);
    }
    Ok(all)
}

async fn until_all(crew: &mut Crew, order: &Order, answer: &str) -> io::Result<()> {
    let began = Instant::now();
    for host in 0..NODES {
        while crew.tell(host, order).await? != answer {
            if began.elapsed() > PATIENCE {
                return Err(io::Error::other("the nodes did not find each other"));
            }
            tokio::time::sleep(LOOK).await;
        }
    }
    Ok(())
}

/// How many of the two hold one of themselves for the root of the tree of the three.
async fn usurped(crew: &mut Crew) -> io::Result<usize> {
    let (tree, _) = TREES[1];
    let mut usurped = 0;
    for host in FEW {
        let root = crew.tell(host, &Order::Root(tree.into())).await?;
        usurped += usize::from(FEW.iter().any(|few| crew.key(*few) == root));
    }
    Ok(usurped)
}

/// The living runs of a child, with their hosts.
fn living<'a>(runs: &'a Runs, child: &'a str) -> impl Iterator<Item = (usize, &'a Run)> {
    let all =
        runs.iter().enumerate().flat_map(|(host, runs)| runs.iter().map(move |run| (host, run)));
    all.filter(move |(_, run)| run.child == child && run.exit.is_none())
}

fn unfenced(runs: &Runs) -> Vec<String> {
    let ended = runs.iter().flatten().filter_map(|run| Some((run, run.exit.as_ref()?)));
    let other = ended.filter(|(_, exit)| !exit.starts_with("a newer run"));
    other.map(|(run, exit)| format!("{} {}: {exit}", run.child, run.epoch)).collect()
}

impl Outcome {
    fn judge_the_cut(&mut self, before: &Runs, after: &Runs) {
        let mut at: BTreeMap<String, (usize, u64)> = BTreeMap::new();
        for child in children_of_all() {
            let first = living(before, &child).next().map(|(host, run)| (host, run.epoch));
            at.extend(first.map(|first| (child, first)));
        }
        for (child, (host, epoch)) in at {
            let later = |hosts: &[usize]| {
                living(after, &child).any(|(at, run)| hosts.contains(&at) && run.epoch > epoch)
            };
            if FEW.contains(&host) {
                self.lost += 1;
                self.restarted += usize::from(later(&MANY));
            }
            if later(&FEW) {
                let counted =
                    if child.starts_with("wait") { &mut self.impatient } else { &mut self.eager };
                *counted += 1;
            }
        }
    }

    /// Promises that were broken.
    pub fn broken(&self) -> Vec<&'static str> {
        let promises = [
            (
                "the majority starts again what it lost",
                self.lost == 0 || self.restarted < self.lost,
            ),
            ("the minority starts no child that waits", self.impatient > 0),
            ("the minority takes no root over", self.usurped > 0),
            ("nobody hears an earlier run", self.falls > 0),
            ("one run of each is left within 10 s", self.agreed.is_none_or(|took| took > AGREED)),
            ("the loser ends with `Fenced`", !self.unfenced.is_empty()),
        ];
        promises.into_iter().filter(|(_, broken)| *broken).map(|(promise, _)| promise).collect()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lost, restarted, impatient, eager, usurped, falls, unfenced, agreed } = self;
        write!(
            f,
            "2 of 5 nodes cut off for {} s: {restarted} of {lost} children restarted by the majority, \
             {impatient} that wait and {eager} others by the minority, {usurped} roots usurped, \
             {falls} answers of earlier runs, one run of each after ",
            LASTS.as_secs()
        )?;
        match agreed {
            Some(took) => write!(f, "{:.1} s", took.as_secs_f64())?,
            None => f.write_str("never")?,
        }
        if !unfenced.is_empty() {
            write!(f, ", ended otherwise: {}", unfenced.join(", "))?;
        }
        match self.broken().as_slice() {
            [] => f.write_str(" KEPT"),
            broken => write!(f, " BROKEN: {}", broken.join(", ")),
        }
    }
}
