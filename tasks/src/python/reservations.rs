//! The requests of Python programs that concern reservations.

use mobula_actors::demand::Demand;
use mobula_actors::{ActorRef, Exit, Fault, SpawnBoxed, SpawnError};
use mobula_decisions::placement::Layout;
use mobula_environments::Python;
use mobula_node::{Node, Reservation, ReservationSpec, ReservationStatus};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::needs::Needs;
use super::reserver::reserve_detached;
use crate::protocol::{JobMsg, exit_of};

/// The name of these requests among those to features.
pub(super) const FEATURE: &str = "reservations";

/// Reservations are named by their ids in hexadecimal.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Reserve(Wanted),
    Nodes(String),
    Release(String),
    List,
}

#[derive(Deserialize)]
struct Wanted {
    bundles: Vec<Needs>,
    layout: Layout,
    name: Option<String>,
    detached: bool,
}

pub(super) async fn answer(node: Node, job: ActorRef<JobMsg>, json: &[u8]) -> Result<Value, Fault> {
    Ok(match serde_json::from_slice(json)? {
        // The task continues if the program stops waiting, so that what it reserves ends with the job.
        Request::Reserve(wanted) => json!(tokio::spawn(reserve(node, job, wanted)).await??),
        Request::Nodes(id) => match find(&node, &id).await? {
            Some(reservation) => {
                let nodes = reservation.status().await?.nodes.into_iter();
                nodes.map(|node| node.map(|node| node.to_string())).collect()
            }
            None => Value::Null,
        },
        Request::Release(id) => match find(&node, &id).await? {
            Some(reservation) => json!(reservation.release().await?),
            None => Value::Null,
        },
        Request::List => node.reservations().await.iter().map(describe).collect(),
    })
}

async fn reserve(node: Node, job: ActorRef<JobMsg>, wanted: Wanted) -> Result<String, Fault> {
    let bundles = wanted.bundles.iter().map(|bundle| bundle.demand().label(Python::LABEL));
    let mut spec = ReservationSpec::new(wanted.layout, bundles.collect());
    spec.name = wanted.name;
    for (index, bundle) in (0..).zip(&wanted.bundles) {
        spec.pinned.extend(bundle.node(&node).map_err(Fault::new)?.map(|node| (index, node)));
    }
    let reserved = match wanted.detached {
        true => reserve_detached(&node, spec).await?,
        false => node.reserve_with(spec).await,
    };
    let reservation = reserved.map_err(|error| match error {
        SpawnError::Start(Exit::InitFailed(why)) => why,
        error => error.into(),
    })?;
    let id = format!("{:016x}", reservation.id());
    if !wanted.detached {
        Handle::current().spawn_boxed(end_with(job, reservation));
    }
    Ok(id)
}

async fn end_with(job: ActorRef<JobMsg>, reservation: Reservation) {
    tokio::select! {
        // This fails only if this node is stopping, which ends the reservation as well.
        _ = exit_of(&job) => drop(reservation.release().await),
        () = reservation.ended() => {}
    }
}

async fn find(node: &Node, id: &str) -> Result<Option<Reservation>, Fault> {
    Ok(node.reservation(u64::from_str_radix(id, 16)?).await?)
}

fn describe(ReservationStatus { id, spec, .. }: &ReservationStatus) -> Value {
    let pinned = |index| spec.pinned.iter().find(|(at, _)| *at == index).map(|(_, node)| *node);
    let bundles = (0..).zip(&spec.bundles).map(|(index, demand)| Needs::of(demand, pinned(index)));
    json!({
        "id": format!("{id:016x}"),
        "bundles": bundles.collect::<Vec<_>>(),
        "layout": spec.layout,
        "priority": spec.bundles.iter().map(Demand::priority_level).min(),
        "name": spec.name,
    })
}
