//! A *site* is one node's share of one attempt to run a stream: an actor whose children do the work.
//!
//! A `reader` decodes partitions and holds their events until the watermark has passed them. A `worker` has
//! some shards of every keyed stage, and a `writer` has a sink. Each has a thread of its own. When any of
//! them ends, the coordinator ends all sites and starts new sites. After a planned restart, the old workers
//! answer reads until the new workers are ready.

mod chain;
mod deadlines;
mod feed;
mod held;
mod history;
mod intake;
pub(crate) mod letters;
mod post;
mod reader;
mod worker;
mod writer;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::join_all;
use mobula_actors::wire::why_unreadable;
use mobula_actors::{Actor, ActorRef, Context, Fault, Timer};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::letters::{Child, Letter, Notice};
use self::post::Children;
pub(crate) use self::post::{Post, SiteMsg};
use self::reader::StreamReader;
use self::worker::StreamWorker;
use self::writer::StreamWriter;
use crate::error::Halt;
use crate::limits::{REQUEST_TIMEOUT, STOP_TIMEOUT};

pub(crate) struct StreamSite {
    post: Arc<Post>,
    /// The frames of each other site that await the last frame.
    frames: HashMap<usize, Vec<Bytes>>,
    /// The links to the other sites, and the watch over deadlines.
    tasks: JoinSet<()>,
    /// Ends a site whose coordinator has given up before connecting it.
    orphaned: Timer,
}

impl Actor for StreamSite {
    type Args = Arc<Post>;
    type Msg = SiteMsg;
    const IS_BOXED: bool = true;

    async fn start(post: Arc<Post>, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let children = Children {
            readers: spawn::<StreamReader>(&post, post.plan.readers.len(), Child::Reader, ctx)
                .await?,
            workers: spawn::<StreamWorker>(&post, post.plan.workers.len(), Child::Worker, ctx)
                .await?,
            writers: spawn::<StreamWriter>(&post, post.graph.sinks.len(), Child::Writer, ctx)
                .await?,
        };
        post.children.get_or_init(|| children);
        let orphaned = ctx.after(REQUEST_TIMEOUT, SiteMsg::End);
        let mut tasks = JoinSet::new();
        tasks.spawn(deadlines::enforce(post.clone()));
        Ok(Self { orphaned, post, frames: HashMap::new(), tasks })
    }

    async fn handle(&mut self, message: SiteMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            SiteMsg::Connect(sites, reply) => {
                self.orphaned.cancel();
                self.connect(sites, &ctx.me());
                reply.send(());
            }
            SiteMsg::Frame { from, bytes, is_last, reply } => {
                reply.send(());
                let frames = self.frames.entry(from).or_default();
                frames.push(bytes);
                if is_last {
                    let letters: Vec<Letter> =
                        postcard::from_bytes(&std::mem::take(frames).concat())
                            .map_err(why_unreadable)?;
                    letters.into_iter().for_each(|letter| _ = self.post.deliver(letter));
                }
            }
            SiteMsg::End => {
                stop_children(&self.post).await;
                ctx.stop();
            }
        }
        Ok(())
    }
}

impl StreamSite {
    fn connect(&mut self, sites: Vec<ActorRef<SiteMsg>>, me: &ActorRef<SiteMsg>) {
        let mut links = HashMap::new();
        for (number, site) in sites.into_iter().enumerate().filter(|it| it.0 != self.post.site) {
            let ((link, queue), post, me) = (unbounded_channel(), self.post.clone(), me.clone());
            links.insert(number, link);
            self.tasks.spawn(async move {
                let Err(fault) = post::carry(post.site, site, queue).await else { return };
                match number {
                    0 => me.stop(),
                    _ => post.notify(Notice::Halt(Halt::Transient(format!(
                        "a node does not answer: {fault}"
                    )))),
                }
            });
        }
        self.post.links.get_or_init(|| links);
    }
}

/// Killing them would count as their failure.
async fn stop_children(post: &Post) {
    let Some(Children { readers, workers, writers }) = post.children.get() else { return };
    if post.busy_writers.load(Ordering::Relaxed) > 0 {
        // The writers must not deliver beside the writers of the next attempt.
        writers.values().for_each(ActorRef::kill);
    }
    let mut ends = Vec::from_iter(readers.values().map(stop));
    ends.extend(workers.values().map(stop).chain(writers.values().map(stop)));
    // Children that are too slow end with the site.
    let _ = timeout(STOP_TIMEOUT, join_all(ends)).await;
}

/// Stops a child, and returns what waits for its end.
fn stop<M: Send + 'static>(child: &ActorRef<M>) -> oneshot::Receiver<()> {
    let (ended, has_ended) = oneshot::channel();
    child.on_down(Box::new(move |_| _ = ended.send(())));
    child.stop();
    has_ended
}

/// Starts those of the readers, workers or writers that belong to this site.
async fn spawn<A: Actor<Args = (Arc<Post>, usize)>>(
    post: &Arc<Post>,
    count: usize,
    child: fn(usize) -> Child,
    ctx: &mut Context<StreamSite>,
) -> Result<HashMap<usize, ActorRef<A::Msg>>, Fault> {
    let mut actors = HashMap::new();
    for number in (0..count).filter(|number| post.plan.site_of(child(*number)) == post.site) {
        let spec = A::spec((post.clone(), number)).on_thread().mailbox_unbounded();
        let (actor, post) = (ctx.spawn(spec.shutdown_brutal()).await?, post.clone());
        actor.on_down(Box::new(move |down| {
            let reason = format!("one of its actors has ended: {}", down.exit);
            post.notify(Notice::Halt(Halt::Transient(reason)));
        }));
        actors.insert(number, actor);
    }
    Ok(actors)
}
