//! Five nodes, of which one or two are paused or cut off until the others declare them dead. Each time
//! they must rejoin by themselves. The first node has no seed.

use std::io;
use std::time::{Duration, Instant};

use crate::crew::{Crew, LOOK};
use crate::row::{Fault, PATIENCE};
use crate::site::Site;

const NODES: usize = 5;
/// The faults in their order, each with the number of nodes that it hits.
const FAULTS: [(Fault, usize); 6] = [
    (Fault::Freeze, 1),
    (Fault::TwoWay, 2),
    (Fault::OneWay, 1),
    (Fault::Freeze, 2),
    (Fault::TwoWay, 1),
    (Fault::OneWay, 2),
];

/// Returns the report, and the promises that were broken.
pub async fn run(rounds: usize) -> io::Result<(String, Vec<&'static str>)> {
    let mut site = Site::make(NODES).await?;
    let mut crew = Crew::start(&site, NODES, "rejoiner").await?;
    if crew.settle(PATIENCE).await?.is_none() {
        return Err(io::Error::other("the nodes did not find each other"));
    }
    let (mut times, mut verdicts) = (Vec::new(), 0);
    for round in 0..rounds {
        let (fault, hit) = FAULTS[round % FAULTS.len()];
        let hosts: Vec<usize> = (0..NODES).map(|host| (host + round) % NODES).collect();
        let (few, many) = hosts.split_at(hit);
        // In a longer cut, the smaller side reaches verdicts of its own.
        let linger = Duration::from_secs([0, 0, 1, 0, 3, 0, 10][round % 7]);
        inflict(fault, (few, many), linger, &mut site, &mut crew).await?;
        verdicts += hit;
        let took = crew.settle(PATIENCE).await?;
        let all = crew.ask().await?;
        let Some(took) = took else {
            eprintln!("{fault:?} of {few:?}: not whole again: {all:#?}");
            break;
        };
        let rejoins: Vec<_> = all.iter().map(|counts| counts.lives).collect();
        eprintln!("{fault:?} of {few:?}: whole after {took:.1?}, rejoins by host {rejoins:?}");
        times.push(took);
    }
    let counts = crew.counts().await?;
    let mut broken = counts.broken();
    broken.extend((times.len() < rounds).then_some("whole again each time"));
    let result =
        if broken.is_empty() { "KEPT".into() } else { format!("BROKEN: {}", broken.join(", ")) };
    let times = summary(times);
    Ok((format!("{rounds} faults, {verdicts} verdicts, {times}: {counts} {result}"), broken))
}

/// Keeps the fault up until `linger` after the verdict.
async fn inflict(
    fault: Fault,
    (few, many): (&[usize], &[usize]),
    linger: Duration,
    site: &mut Site,
    crew: &mut Crew,
) -> io::Result<()> {
    let (paused, cut) = if fault == Fault::Freeze { (few, &[][..]) } else { (&[][..], few) };
    for &host in paused {
        crew.signal(host, "STOP").await?;
    }
    site.cut(cut, many).await?;
    if fault == Fault::TwoWay {
        site.cut(many, cut).await?;
    }
    await_verdict(crew, many).await?;
    tokio::time::sleep(linger).await;
    for &host in paused {
        crew.signal(host, "CONT").await?;
    }
    site.heal().await
}

async fn await_verdict(crew: &mut Crew, many: &[usize]) -> io::Result<()> {
    let began = Instant::now();
    for &host in many {
        while crew.counts_of(host).await?.members > many.len() {
            if began.elapsed() > PATIENCE {
                return Err(io::Error::other("the larger side has reached no verdict"));
            }
            tokio::time::sleep(LOOK).await;
        }
    }
    Ok(())
}

fn summary(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    let longest = times.last().copied().unwrap_or_default();
    format!("whole again {} times, after {median:.1?} (median) to {longest:.1?}", times.len())
}
