//! Topics and their presence.

mod delivery;
#[cfg(feature = "keyed")]
mod moves;
mod presence;

use mobula::prelude::*;
use mobula::testing::{PATIENCE, eventually};
use mobula::topics::Missed;

const NEWS: &str = "news";

/// The publisher, and how many messages it has published before.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Line(usize, u32);

#[derive(Serialize, Deserialize)]
enum ReaderMsg {
    Line(Line),
    Missed(Missed),
    /// Subscribes or unsubscribes, and answers once that is stored.
    Follow(bool, Reply<()>),
    Read(Reply<(Option<NodeId>, Heard)>),
    Panic,
    End(Reply<()>),
}
protocol!(ReaderMsg = "test.reader/1");

impl From<Line> for ReaderMsg {
    fn from(line: Line) -> Self {
        Self::Line(line)
    }
}

/// What a reader has got, in constant space.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Heard {
    /// The number that it expects of each publisher.
    next: [u32; 2],
    /// The lines that were not the expected ones.
    surprises: u32,
    missed: Vec<Missed>,
}

#[derive(Default, Serialize, Deserialize)]
struct Reader {
    follows: bool,
    heard: Heard,
}
kind!(Reader = "test.reader");

impl Actor for Reader {
    type Args = String;
    type Msg = ReaderMsg;

    async fn start(_: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let reader: Self = ctx.restored()?.unwrap_or_default();
        if reader.follows {
            Topic::<Line>::of(ctx, NEWS)?.subscribe(ctx).on_missed(ReaderMsg::Missed).await?;
        }
        Ok(reader)
    }

    async fn handle(&mut self, msg: ReaderMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            ReaderMsg::Line(Line(publisher, number)) => {
                self.heard.surprises += u32::from(number != self.heard.next[publisher]);
                self.heard.next[publisher] = number + 1;
            }
            ReaderMsg::Missed(missed) => self.heard.missed.push(missed),
            ReaderMsg::Follow(follows, reply) => {
                let news = Topic::<Line>::of(ctx, NEWS)?;
                match follows {
                    true => news.subscribe(ctx).on_missed(ReaderMsg::Missed).await?,
                    false => news.unsubscribe(ctx),
                }
                self.follows = follows;
                ctx.reply_when_stored(reply, ());
            }
            ReaderMsg::Read(reply) => reply.send((Node::of(ctx)?.id(), self.heard.clone())),
            ReaderMsg::Panic => {
                ctx.checkpoint_now();
                ctx.me().notify(ReaderMsg::Line(Line(usize::MAX, 0)));
            }
            ReaderMsg::End(reply) => {
                reply.send(());
                ctx.stop();
            }
        }
        Ok(())
    }

    fn saved_state(&self) -> Option<&impl Wire> {
        Some(self)
    }
}

fn news(node: &Node) -> Topic<Line> {
    node.topic(NEWS).unwrap()
}

async fn publish(topic: &Topic<Line>, publisher: usize, numbers: std::ops::Range<u32>) {
    for number in numbers {
        topic.publish(Line(publisher, number)).timeout(PATIENCE).await.unwrap();
    }
}

async fn follow(reader: &ActorRef<ReaderMsg>, follows: bool) {
    reader.call(|reply| ReaderMsg::Follow(follows, reply)).timeout(PATIENCE).await.unwrap();
}

/// Waits until a reader expects these numbers, and returns its node and what it has got.
async fn reaches(reader: &ActorRef<ReaderMsg>, next: [u32; 2]) -> (Option<NodeId>, Heard) {
    eventually(async || match reader.call(ReaderMsg::Read).timeout(PATIENCE).await {
        Ok((node, heard)) if heard.next == next => Ok((node, heard)),
        other => Err(format!("{other:?} is not at {next:?}")),
    })
    .await
}

/// What a reader has that has got each of these lines once and in order.
fn flawless(next: [u32; 2]) -> Heard {
    Heard { next, ..Heard::default() }
}

/// The same after it was told once that it may lack some.
fn interrupted(next: [u32; 2]) -> Heard {
    Heard { missed: vec![Missed::Interrupted], ..flawless(next) }
}
