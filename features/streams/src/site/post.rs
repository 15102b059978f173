//! Delivers letters in order, within a site and between sites. If one may be lost, the attempt ends.
//!
//! Sending never waits, so workers that send to each other cannot deadlock. The number of open rounds
//! bounds all queues.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::{Actor, ActorRef, Context, Fault, Reply, protocol};
use mobula_connectors::{Locator, Rest};
use mobula_node::WeakNode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::timeout;

use super::letters::{Child, Letter, Notice, Plan, ReaderMsg, WorkerMsg, WriterMsg};
use crate::batch::Stamp;
use crate::error::Halt;
use crate::graph::Graph;
use crate::limits::REQUEST_TIMEOUT;
use crate::status::place_in;
use crate::steps::watch::Watch;

/// The size of a message between sites, well within the limit of the network.
const FRAME_BYTES: usize = 512 << 10;
/// How often an idle site checks that the others are there.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// From so many offers that the coordinator has not taken, those without news are dropped.
const UNHEARD_OFFERS_MAX: usize = 65_536;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SiteMsg {
    /// Names all sites in the order of their numbers.
    Connect(Vec<ActorRef<Self>>, Reply<()>),
    /// A piece of a list of letters.
    Frame {
        from: usize,
        bytes: Bytes,
        is_last: bool,
        reply: Reply<()>,
    },
    End,
}
protocol!(SiteMsg = "mobula.streams.site/2");

/// What the children of a site know of their attempt, and their way to the others.
pub(crate) struct Post {
    pub(crate) node: WeakNode,
    pub(crate) graph: Arc<Graph>,
    pub(crate) plan: Plan,
    pub(super) site: usize,
    coordinator: Option<UnboundedSender<Notice>>,
    /// Idle readers go on reporting while the coordinator waits for the journal.
    pub(crate) unheard_offers: AtomicUsize,
    /// The number of writers that are opening their sinks or delivering to them.
    pub(super) busy_writers: AtomicUsize,
    pub(super) children: OnceLock<Children>,
    /// What each reader and worker of this site is handling.
    pub(super) watches: Mutex<Vec<(Child, Arc<Watch>)>>,
    /// Where the records of each source are. A reader that hangs or has ended could not be asked.
    pub(super) locators: Mutex<HashMap<usize, Locator>>,
    pub(super) links: OnceLock<HashMap<usize, UnboundedSender<Letter>>>,
}

pub(super) struct Children {
    pub(super) readers: HashMap<usize, ActorRef<ReaderMsg>>,
    pub(super) workers: HashMap<usize, ActorRef<WorkerMsg>>,
    pub(super) writers: HashMap<usize, ActorRef<WriterMsg>>,
}

impl Post {
    pub(crate) fn new(
        node: WeakNode,
        graph: Arc<Graph>,
        plan: Plan,
        site: usize,
        coordinator: Option<UnboundedSender<Notice>>,
    ) -> Arc<Self> {
        let (children, watches, locators, links, unheard_offers, busy_writers) = Default::default();
        Arc::new(Self {
            node,
            graph,
            plan,
            site,
            coordinator,
            unheard_offers,
            busy_writers,
            children,
            watches,
            locators,
            links,
        })
    }

    pub(crate) fn send(&self, letter: Letter) {
        let site = match letter {
            Letter::Coordinator(_) | Letter::Writer(..) => 0,
            Letter::Reader(number, _) => self.plan.site_of(Child::Reader(number)),
            Letter::Worker(number, _) => self.plan.site_of(Child::Worker(number)),
        };
        match self.links.get().and_then(|links| links.get(&site)) {
            // A link that has failed has ended the attempt.
            Some(link) => _ = link.send(letter),
            None => _ = self.deliver(letter),
        }
    }

    /// Puts the place of an event before the reason for which it holds the stream up. The first site reads from
    /// every source, and all files.
    pub(crate) fn locate(&self, event: &Stamp, reason: &str) -> String {
        let record = event.partition().and_then(|it| Some((it, self.plan.source_of(it)?)));
        let Some((partition, source)) = record else { return format!("at {event}, {reason}") };
        let position = match self.locators.lock().get(&source) {
            Some(locator) => locator(partition.number.into(), event.offset),
            None => event.to_string(),
        };
        format!("at {}, {reason}", place_in(&self.graph.sources[source].input.name(), &position))
    }

    pub(super) fn watch_for(&self, child: Child) -> Arc<Watch> {
        let watch = Arc::<Watch>::default();
        self.watches.lock().push((child, watch.clone()));
        watch
    }

    pub(super) fn notify(&self, notice: Notice) {
        self.send(Letter::Coordinator(notice));
    }

    /// Returns `None` if the receiver has ended, which ends the attempt.
    pub(super) fn deliver(&self, letter: Letter) -> Option<()> {
        let children = self.children.get()?;
        if let Letter::Coordinator(Notice::Offers(offers)) = &letter
            && self.unheard_offers.fetch_add(offers.len(), Ordering::Relaxed) > UNHEARD_OFFERS_MAX
            && offers.iter().all(|offer| offer.chunk.is_none() && offer.rest != Rest::Finished)
        {
            return Some(());
        }
        match letter {
            Letter::Coordinator(notice) => self.coordinator.as_ref()?.send(notice).ok(),
            Letter::Reader(number, message) => children.readers.get(&number)?.cast(message).ok(),
            Letter::Worker(number, message) => children.workers.get(&number)?.cast(message).ok(),
            Letter::Writer(number, message) => children.writers.get(&number)?.cast(message).ok(),
        }
    }
}

/// Carries letters to another site until that fails. All that wait travel together.
pub(super) async fn carry(
    from: usize,
    to: ActorRef<SiteMsg>,
    mut queue: UnboundedReceiver<Letter>,
) -> Result<(), Fault> {
    let mut letters = Vec::new();
    while timeout(PROBE_INTERVAL, queue.recv_many(&mut letters, 64)).await != Ok(0) {
        let mut rest = Bytes::from(postcard::to_vec(&letters)?);
        letters.clear();
        while !rest.is_empty() {
            let bytes = rest.split_to(rest.len().min(FRAME_BYTES));
            let frame = |reply| SiteMsg::Frame { from, bytes, is_last: rest.is_empty(), reply };
            to.call(frame).timeout(REQUEST_TIMEOUT).await?;
        }
    }
    Ok(())
}

/// Ends a child whose message has failed, and tells the coordinator why.
pub(super) fn conclude<A: Actor>(
    result: Result<(), Halt>,
    post: &Post,
    ctx: &mut Context<A>,
) -> Result<(), Fault> {
    if let Err(halt) = result {
        post.notify(Notice::Halt(halt));
        ctx.stop();
    }
    Ok(())
}
