//! A node of the durable pipeline. The first node also feeds it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use mobula::actors::Retry;
use mobula::durable::{Durable, Feed, Journal, Status};
use mobula::prelude::*;

use super::alerts::AlertFile;
use super::entities::{ALERTS, CHUNK, Halves, Partition, Scorer, ScorerMsg};
use crate::domain::halves::trader;
use crate::domain::verdict::Verdict;
use crate::hosts::{self, Invitation};
use crate::input::Input;

/// What the first node tells the process that started it.
#[derive(Serialize, Deserialize)]
pub enum Progress {
    /// The events up to `to` are stored. This process began at `from`.
    Fed {
        from: u64,
        to: u64,
    },
    /// Verdicts in postcard, which keeps every bit of the predictions.
    Verdicts(Vec<u8>),
    Done,
}

pub async fn serve(input: &Input, partitions: u16) -> Result<(), Fault> {
    let invitation = Invitation::receive()?;
    let [journal, alerts, job] = &invitation.settings[..] else {
        return Err(Fault::new("invalid settings"));
    };
    let (journal, alerts) = (Journal::open(journal).await?, Mutex::new(AlertFile::new(alerts)));
    let deliver = move |alert| {
        std::future::ready(tokio::task::block_in_place(|| alerts.lock()?.append(alert)))
    };
    let durable = Durable::new(journal.clone())
        .entity::<Partition>()
        .entity::<Scorer>()
        .sink(ALERTS, deliver);
    let node = invitation.builder()?.durable(durable).start().await?;
    hosts::tell(&node.addresses())?;
    let lead = async {
        let mut feed = Feed::<Partition>::open(&node, &journal, job).await?;
        let from = feed.position().div_ceil(partitions.into()) * CHUNK;
        for first in (from..input.len()).step_by(CHUNK as usize) {
            feed.send(chunk(input, first, partitions.into(), job)).await?;
            hosts::tell(&Progress::Fed { from, to: input.len().min(first + CHUNK) })?;
        }
        quiesce(&journal).await?;
        report(&node.entity::<Scorer>(job)).await
    };
    tokio::select! {
        Err(fault) = lead, if invitation.seeds.is_empty() => Err(fault),
        () = hosts::dismissed() => Ok(()),
    }
}

/// Splits the chunk that begins at `first` into one item of the feed for each partition.
fn chunk(input: &Input, first: u64, partitions: u64, job: &str) -> Vec<(u64, String, Halves)> {
    let events: Vec<_> = (first..first + CHUNK).map_while(|index| input.event(index)).collect();
    let mut shares = BTreeMap::<_, Vec<_>>::new();
    for (half, event) in (2 * first..).zip(events.iter().flat_map(|event| [event, event])) {
        shares.entry(trader(event, half) % partitions).or_default().push((half, *event));
    }
    let item = |(partition, halves)| {
        let halves = Halves { scorer: job.to_owned(), events: events.len(), halves };
        (first / CHUNK * partitions + partition, format!("{job}/{partition}"), halves)
    };
    shares.into_iter().map(item).collect()
}

/// Waits until all messages and alerts are delivered.
async fn quiesce(journal: &Journal) -> Result<(), Fault> {
    loop {
        let overview = journal.overview(1).await?;
        match overview.actors.iter().find(|actor| actor.status <= Status::Failing) {
            Some(actor) => {
                return Err(Fault::new(format!(
                    "{} is {}: {}",
                    actor.kind, actor.status, actor.reason
                )));
            }
            None if overview.backlog.is_empty() => return Ok(()),
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

async fn report(scorer: &ActorRef<ScorerMsg>) -> Result<(), Fault> {
    let mut from = 0;
    loop {
        let ask = || scorer.call(|reply| ScorerMsg::Verdicts(from, reply));
        let verdicts: Vec<Verdict> = Retry::retries(19).idempotent().run(ask).await?;
        if verdicts.is_empty() {
            return hosts::tell(&Progress::Done);
        }
        from += verdicts.len();
        hosts::tell(&Progress::Verdicts(postcard::to_vec(&verdicts)?))?;
    }
}
