//! A gang as one child of a supervisor.

use std::fmt;
use std::sync::Arc;

use futures::future::{Shared, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use mobula_actors::id::Epoch;
use mobula_actors::limits::SHUTDOWN_DEFAULT;
use mobula_actors::{Actor, ActorRef, Context, DEADLINE_MAX, Exit, Fault, Reply, SpawnError, Spec};
use mobula_decisions::placement::Layout;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::Node;

/// An actor that runs a [gang](Node::spawn_gang) of actors `A`, so that a supervisor can restart
/// the gang as a whole.
///
/// When a member ends with anything but [`Exit::Normal`], the others are killed, and this actor
/// ends with the exit of that member, or with [`Exit::NoCapacity`] if its node was lost. The next
/// run places new members. It ends normally when all members have, and stopping it stops them.
pub struct Gang<A: Actor> {
    members: Vec<Member<A::Msg>>,
    watcher: JoinSet<()>,
}

/// The arguments of a [`Gang`], made by [`Gang::of`].
pub struct GangArgs<A: Actor> {
    layout: Layout,
    specs: Arc<dyn Fn() -> Vec<Spec<A>> + Send + Sync>,
}

/// The messages of a [`Gang`] whose members take messages `M`.
#[derive(Debug)]
#[non_exhaustive]
pub enum GangMsg<M: Send + 'static> {
    /// Returns the current members in the order of their specs.
    Members(Reply<Vec<ActorRef<M>>>),
}

struct Member<M> {
    actor: ActorRef<M>,
    exit: Shared<oneshot::Receiver<Exit>>,
}

impl<A: Actor> Gang<A> {
    /// Returns the spec of a gang. `specs` is called before each placement, so the number of
    /// members and their arguments can change from one run to the next.
    ///
    /// The first start fails if the gang does not fit. A later run ends with
    /// [`Exit::NoCapacity`], and the supervisor tries again as it does for any other child.
    pub fn of(
        layout: Layout,
        specs: impl Fn() -> Vec<Spec<A>> + Send + Sync + 'static,
    ) -> Spec<Self> {
        // The specs of the members limit the time for their placement and their start.
        Self::spec(GangArgs { layout, specs: Arc::new(specs) }).start_timeout(DEADLINE_MAX)
    }
}

impl<A: Actor> Actor for Gang<A> {
    type Args = GangArgs<A>;
    type Msg = GangMsg<A::Msg>;
    const IS_BOXED: bool = true;

    async fn start(args: Self::Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let node = Node::of(ctx)?;
        let specs = (args.specs)().into_iter().map(Spec::temporary).collect();
        let actors = match node.spawn_gang(args.layout, specs).await {
            // A failed start would count against the restart intensity.
            Err(SpawnError::NoCapacity(why)) if ctx.epoch() > Epoch(1) => {
                ctx.stop_with(Exit::NoCapacity(why));
                return Ok(Self { members: Vec::new(), watcher: JoinSet::new() });
            }
            placed => placed?,
        };
        let members: Vec<_> = actors.into_iter().map(Member::watch).collect();
        let mut watcher = JoinSet::new();
        watcher.spawn(exit_of_gang(members.clone()).map(ctx.ender()));
        Ok(Self { members, watcher })
    }

    async fn handle(&mut self, message: Self::Msg, _: &mut Context<Self>) -> Result<(), Fault> {
        let GangMsg::Members(reply) = message;
        reply.send(self.members.iter().map(|member| member.actor.clone()).collect());
        Ok(())
    }

    async fn stop(mut self, _: &Exit) {
        // Otherwise the first member to stop would get the others killed.
        self.watcher.shutdown().await;
        self.members.iter().for_each(|member| member.actor.stop());
        join_all(self.members.iter().map(|member| member.exit.clone())).await;
    }
}

impl<A: Actor> Drop for Gang<A> {
    fn drop(&mut self) {
        self.members.iter().for_each(|member| member.actor.kill());
    }
}

/// Waits until the gang has ended, and returns the exit that ended it.
async fn exit_of_gang<M: Send + 'static>(members: Vec<Member<M>>) -> Exit {
    let mut exits: FuturesUnordered<_> = members.iter().map(|member| member.exit.clone()).collect();
    while let Some(exit) = exits.next().await {
        let exit = exit.unwrap_or(Exit::NoProc);
        if exit != Exit::Normal {
            members.iter().for_each(|member| member.actor.kill());
            // The next gang needs their capacity, but a handler that blocks cannot be killed.
            let _ = tokio::time::timeout(SHUTDOWN_DEFAULT, exits.count()).await;
            return inherited(exit);
        }
    }
    Exit::Normal
}

/// A supervisor discards the mailbox of a child whose node is lost, but the gang's own node lives.
fn inherited(exit: Exit) -> Exit {
    if exit.is_infrastructure() {
        Exit::NoCapacity(format!("a member was lost: {exit}"))
    } else {
        exit
    }
}

impl<M: Send + 'static> Member<M> {
    fn watch(actor: ActorRef<M>) -> Self {
        let (sender, exit) = oneshot::channel();
        actor.on_down(Box::new(|down| drop(sender.send(down.exit))));
        Self { actor, exit: exit.shared() }
    }
}

impl<M> Clone for Member<M> {
    fn clone(&self) -> Self {
        Self { actor: self.actor.clone(), exit: self.exit.clone() }
    }
}

impl<A: Actor> Clone for GangArgs<A> {
    fn clone(&self) -> Self {
        Self { layout: self.layout, specs: self.specs.clone() }
    }
}

impl<A: Actor> fmt::Debug for Gang<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gang({} members)", self.members.len())
    }
}

impl<A: Actor> fmt::Debug for GangArgs<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GangArgs").field("layout", &self.layout).finish_non_exhaustive()
    }
}
