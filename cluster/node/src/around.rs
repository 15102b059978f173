//! How an actor reaches the node that runs it.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use mobula_actors::{Actor, Context, Engine};

use crate::{Inner, Node};

/// The error of [`Node::of`]: the actor has no node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoNode;

impl fmt::Display for NoNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "this actor has no node: its node has ended, or it runs in a child process, \
             where it needs references from an actor of the node",
        )
    }
}

impl std::error::Error for NoNode {}

impl Node {
    /// Returns the node that runs an actor. With it, the actor can look up names, register itself
    /// and join groups.
    ///
    /// An actor must not store the node, because the node would then not end when its last clone is
    /// dropped. Call this again whenever it is needed; it is cheap.
    ///
    /// # Errors
    /// Returns [`NoNode`] if the node has ended, or if the actor runs in a child process.
    ///
    /// # Examples
    /// An actor that others find by its name. If it is restarted, also on another node, it has the
    /// name again:
    /// ```
    /// # use mobula_actors::{Actor, ActorRef, Context, Fault, Reply, protocol};
    /// # use mobula_node::Node;
    /// # use serde::{Deserialize, Serialize};
    /// # #[derive(Serialize, Deserialize)]
    /// # enum ScoreMsg { Best(Reply<u64>) }
    /// # protocol!(ScoreMsg = "game.scores/1");
    /// struct Scores(u64);
    ///
    /// impl Actor for Scores {
    ///     type Args = ();
    ///     type Msg = ScoreMsg;
    ///
    ///     async fn start((): (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
    ///         Node::of(ctx)?.register("scores", &ctx.me()).await?;
    ///         Ok(Self(0))
    ///     }
    /// #   async fn handle(&mut self, msg: ScoreMsg, _: &mut Context<Self>) -> Result<(), Fault> {
    /// #       match msg { ScoreMsg::Best(reply) => reply.send(self.0) }
    /// #       Ok(())
    /// #   }
    /// }
    ///
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let node = Node::local();
    /// node.spawn(Scores::spec(())).await?;
    /// let scores: ActorRef<ScoreMsg> = node.lookup("scores").await?;
    /// assert_eq!(scores.call(ScoreMsg::Best).await?, 0);
    /// # node.stop().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn of<A: Actor>(ctx: &Context<A>) -> Result<Self, NoNode> {
        Self::of_engine(ctx.engine())
    }

    pub(crate) fn of_engine(engine: &Engine) -> Result<Self, NoNode> {
        let node = engine.attached::<OnceLock<Weak<Inner>>>();
        node.get().and_then(Weak::upgrade).map(Self).ok_or(NoNode)
    }

    /// Makes it the node of the actors on its engine, without keeping it alive.
    pub(crate) fn attach(self) -> Self {
        #[cfg(feature = "net")]
        crate::keys::attach(&self);
        // Each engine is created for one node, so this is the only value.
        let _ = self.0.engine.attached::<OnceLock<Weak<Inner>>>().set(Arc::downgrade(&self.0));
        self
    }
}
