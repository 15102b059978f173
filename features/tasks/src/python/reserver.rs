//! Makes detached reservations for nodes that may not last, such as those of drivers.

use mobula_actors::id::NodeId;
use mobula_actors::{Fault, Reply, SpawnBoxed, SpawnError, protocol};
use mobula_net::Verb;
use mobula_node::{Extension, Member, Node, Reservation, ReservationSpec, WeakNode};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;

use super::requests::runs_python;

#[derive(Default)]
pub(crate) struct Reserver(SetOnce<WeakNode>);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reserve(ReservationSpec, Reply<Result<Reservation, SpawnError>>);
// Because of this prefix, a sender needs the right to send code.
protocol!(Reserve = "mobula.code.reserver/1", cold);

/// Has a lasting node make the reservation.
pub(super) async fn reserve_detached(
    node: &Node,
    spec: ReservationSpec,
) -> Result<Result<Reservation, SpawnError>, Fault> {
    let lasts = |member: &Member| runs_python(member) && member.is_available();
    let member = node.members().into_iter().find(lasts);
    let reserver = member.and_then(|member| node.extension_on::<Reserver>(member.node));
    let no_node = || Fault::new("no lasting node runs Python: start one with `mobula node`");
    let call = reserver.ok_or_else(no_node)?.call(|reply| Reserve(spec, reply));
    Ok(call.timeout(mobula_actors::limits::START_TIMEOUT_DEFAULT).await?)
}

impl Extension for Reserver {
    type Msg = Reserve;
    type Status = ();

    fn right(_: &Reserve) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        self.0.set(node.clone()).map_err(|_| Fault::new("the service was started twice"))
    }

    async fn handle(&self, _: NodeId, Reserve(spec, reply): Reserve) {
        if let Some(node) = self.0.wait().await.upgrade() {
            let reserve = async move { reply.send(node.reserve_on_cluster(spec).await) };
            Handle::current().spawn_boxed(reserve);
        }
    }

    async fn status(&self) {}
}
