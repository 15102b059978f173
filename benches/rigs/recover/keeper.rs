//! An actor with a state, which only its checkpoint can bring back.

use mobula::prelude::*;
use serde_bytes::ByteBuf;

pub struct Keeper(ByteBuf);
kind!(Keeper = "recover.keeper");

#[derive(Serialize, Deserialize)]
pub enum KeeperMsg {
    /// Replaces the state, and answers once the supervisor has it.
    Keep(ByteBuf, Reply<()>),
    /// Which run is this, and what is its state?
    Show(Reply<(Epoch, ByteBuf)>),
}
protocol!(KeeperMsg = "recover.keeper/1");

impl Actor for Keeper {
    type Args = ();
    type Msg = KeeperMsg;

    async fn start((): (), ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(ctx.restored()?.unwrap_or_default()))
    }

    async fn handle(&mut self, msg: KeeperMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            KeeperMsg::Keep(state, reply) => {
                self.0 = state;
                ctx.reply_when_stored(reply, ());
            }
            KeeperMsg::Show(reply) => reply.send((ctx.epoch(), self.0.clone())),
        }
        Ok(())
    }

    fn saved_state(&self) -> Option<&impl Wire> {
        Some(&self.0)
    }
}
