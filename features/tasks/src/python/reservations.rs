//! The requests of Python programs that concern reservations.

use std::time::Duration;

use futures::future::OptionFuture;
use mobula_actors::demand::Demand;
use mobula_actors::{ActorRef, CallError, Exit, Fault, SpawnBoxed, SpawnError, Why};
use mobula_command::Needs;
use mobula_decisions::placement::Layout;
use mobula_environments::{DriverState, Python};
use mobula_node::{Node, Reservation, ReservationSpec, ReservationStatus};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::options::node_with;
use super::reserver::reserve_detached;
use crate::protocol::{JobMsg, exit_of};

/// The name of these requests among the requests to features.
pub(super) const FEATURE: &str = "reservations";
/// How long, and after what pauses, a request is repeated while a keeper ends or moves.
const ASK_TIMEOUT: Duration = Duration::from_secs(30);
const ASK_AGAIN: Duration = Duration::from_millis(20);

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
#[serde(deny_unknown_fields)]
struct Wanted {
    bundles: Vec<Bundle>,
    layout: Layout,
    name: Option<String>,
    detached: bool,
    /// Whether it ends with the process that asks, and not only with its program.
    #[serde(default)]
    ends_with_process: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Bundle {
    #[serde(flatten)]
    needs: Needs,
    /// The id of the only node that may be used.
    node: Option<String>,
}

pub(super) async fn answer(
    node: Node,
    job: ActorRef<JobMsg>,
    state: &DriverState,
    json: &[u8],
) -> Result<Value, Fault> {
    Ok(match serde_json::from_slice(json)? {
        // The task continues if the program stops waiting, so that what it reserves ends with the job.
        Request::Reserve(wanted) => {
            let process = wanted.ends_with_process.then(|| watch_process(state)).flatten();
            json!(tokio::spawn(reserve(node, job, process, wanted)).await??)
        }
        Request::Nodes(id) => match ask(&node, &id, |it| async move { it.status().await }).await? {
            Some(status) => status.nodes.iter().map(|it| it.map(|node| node.to_string())).collect(),
            None => Value::Null,
        },
        Request::Release(id) => {
            json!(ask(&node, &id, |it| async move { it.release().await }).await?)
        }
        Request::List => node.reservations().await.iter().map(describe).collect(),
    })
}

/// Returns a receiver whose sender is dropped with the process that has this state.
fn watch_process(state: &DriverState) -> Option<watch::Receiver<()>> {
    let mut state = state.lock();
    let is_alive = state.entry(FEATURE.into()).or_insert_with(|| Box::new(watch::Sender::new(())));
    is_alive.downcast_ref::<watch::Sender<()>>().map(watch::Sender::subscribe)
}

async fn reserve(
    node: Node,
    job: ActorRef<JobMsg>,
    process: Option<watch::Receiver<()>>,
    wanted: Wanted,
) -> Result<String, Fault> {
    let bundles = wanted.bundles.iter().map(|bundle| bundle.needs.demand().label(Python::LABEL));
    let mut spec = ReservationSpec::new(wanted.layout, bundles.collect());
    spec.name = wanted.name;
    for (index, bundle) in (0..).zip(&wanted.bundles) {
        if let Some(id) = &bundle.node {
            spec.pinned.push((index, node_with(&node, id).map_err(Fault::new)?));
        }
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
        Handle::current().spawn_boxed(end_with(job, process, reservation));
    }
    Ok(id)
}

async fn end_with(
    job: ActorRef<JobMsg>,
    mut process: Option<watch::Receiver<()>>,
    reservation: Reservation,
) {
    tokio::select! {
        _ = exit_of(&job) => {}
        Some(_) = OptionFuture::from(process.as_mut().map(watch::Receiver::changed)) => {}
        () = reservation.ended() => return,
    }
    // This fails only if this node is stopping, which ends the reservation as well.
    let _ = reservation.release().await;
}

/// Returns `None` if the reservation has ended. Its name outlasts its keeper for a moment, so after a
/// failed call only another lookup tells whether it has ended or has a new keeper.
async fn ask<T, F: Future<Output = Result<T, CallError>>>(
    node: &Node,
    id: &str,
    call: impl Fn(Reservation) -> F,
) -> Result<Option<T>, Fault> {
    let (id, began) = (u64::from_str_radix(id, 16)?, Instant::now());
    while let Some(reservation) = node.reservation(id).await? {
        match call(reservation).await {
            Ok(answer) => return Ok(Some(answer)),
            Err(error @ CallError::Rejected(Why::Denied(_))) => return Err(error.into()),
            Err(error) if began.elapsed() >= ASK_TIMEOUT => return Err(error.into()),
            Err(_) => sleep(ASK_AGAIN).await,
        }
    }
    Ok(None)
}

fn describe(ReservationStatus { id, spec, .. }: &ReservationStatus) -> Value {
    let pinned = |index| spec.pinned.iter().find(|(at, _)| *at == index).map(|(_, node)| *node);
    let bundles = (0..).zip(&spec.bundles).map(|(index, demand)| {
        let mut bundle = json!(Needs::of(demand));
        // The priority is that of the whole reservation.
        (bundle["priority"], bundle["node"]) =
            (Value::Null, json!(pinned(index).map(|node| node.to_string())));
        bundle
    });
    json!({
        "id": format!("{id:016x}"),
        "bundles": bundles.collect::<Vec<_>>(),
        "layout": spec.layout,
        "priority": spec.bundles.iter().map(Demand::priority_level).min(),
        "name": spec.name,
    })
}
