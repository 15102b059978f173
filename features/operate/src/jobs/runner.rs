//! Runs one attempt of a job.
//!
//! A placed actor ends with the node that placed it. The actor therefore only holds the demand, and
//! the process belongs to a task of its own node, which locks the role of the job meanwhile (JD-1).

use std::time::Duration;

use mobula_actors::demand::Demand;
use mobula_actors::{Actor, ActorRef, Context, Fault, kind};
use mobula_node::roles::{RoleError, RoleLock, Roles};
use mobula_node::{Node, extension};
use tokio::sync::{mpsc, oneshot};

use super::duty::{JobDuty, JobRole};
use super::job::State;
use super::process::{self, Failure, Output, Prepared};
use super::protocol::{Attempt, Chunk, JobSpec, NoMessage, Update};
use super::service::{Jobs, roles_of};

/// The pause before a demand is reserved again that did not fit.
const RESERVATION_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Runner;
kind!(Runner = "mobula.code.job-attempt");

/// Holds the demand in place of a runner that has ended.
struct Reservation;

impl Actor for Runner {
    /// The job, and the number of the attempt.
    type Args = (JobSpec, u32);
    type Msg = NoMessage;
    const IS_BOXED: bool = true;

    async fn start((spec, number): Self::Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let node = Node::of(ctx)?;
        let roles = roles_of(&node)?;
        let here = node.id().ok_or_else(|| Fault::new("the node is not part of a cluster"))?;
        let attempt = Attempt { number, runner: ctx.id(), node: here };
        let prepared = process::prepare(&spec, ctx.devices()).await?;
        let id = spec.token.job_id();
        let runner = ctx.me();
        Jobs::of(&node)?.spawn(async move {
            let mut reserver = runner.clone();
            let run = async {
                if let Some(role) = lock_job(&roles, &id, &runner).await {
                    run_attempt(node.clone(), &role, attempt, prepared).await;
                }
            };
            tokio::select! {
                () = run => {}
                () = keep_reserved(&node, &spec.demand, &mut reserver) => {}
            }
            reserver.stop();
        });
        Ok(Self)
    }

    async fn handle(&mut self, _: NoMessage, _: &mut Context<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

impl Actor for Reservation {
    type Args = ();
    type Msg = NoMessage;
    const IS_BOXED: bool = true;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, _: NoMessage, _: &mut Context<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

/// Returns `None` if the job has ended, or the runner ends first. A runner ends with the holder that has placed it,
/// and the next holder places another one.
async fn lock_job(
    roles: &Roles<JobDuty>,
    id: &str,
    runner: &ActorRef<NoMessage>,
) -> Option<RoleLock<JobDuty>> {
    let locked = tokio::select! {
        locked = roles.lock(id) => locked,
        () = until_down(runner) => return None,
    };
    locked.inspect_err(|error| tracing::warn!(job = id, %error, "cannot start a job")).ok()?
}

/// Returns the update that says how an attempt has ended.
fn update_for(attempt: Attempt, ended: Result<u8, Failure>) -> Update {
    match ended {
        Ok(status) => Update::Exited(attempt, Ok(status)),
        Err(Failure::Other(fault)) => Update::Exited(attempt, Err(fault.to_string())),
        Err(Failure::Permanent(why)) => Update::Finished(Err(why)),
    }
}

pub(super) async fn until_down(actor: &ActorRef<NoMessage>) {
    let (running, ended) = oneshot::channel::<()>();
    actor.on_down(Box::new(move |_| drop(running)));
    // The error is the signal.
    let _ = ended.await;
}

/// Runs the process unless another runner has had this attempt, and ends it if the job is cancelled.
async fn run_attempt(node: Node, role: &JobRole, attempt: Attempt, prepared: Prepared) {
    let apply = |update| role.change(|job| job.apply(update)).unwrap_or(false);
    // A standby that refuses the record is logged, and must not keep the job from running.
    if !apply(Update::Running(attempt))
        || !matches!(role.replicated().await, Ok(()) | Err(RoleError::Refused(..)))
    {
        return;
    }
    let (sender, mut output) = mpsc::channel::<Output>(1);
    let store_output = async move {
        let mut position = (attempt.number, 0);
        while let Some((stream, bytes)) = output.recv().await {
            position.1 += 1;
            apply(Update::Output(attempt, Chunk { position, stream, bytes }));
        }
    };
    let store_until_cancelled = async {
        tokio::select! {
            () = role.until(|job| job.state != State::Running(attempt)) => {}
            () = store_output => {}
        }
    };
    let (ended, ()) = tokio::join!(prepared.run(node, sender), store_until_cancelled);
    apply(update_for(attempt, ended));
}

/// Replaces the actor that holds the demand whenever it ends. Returns only if the node is declared dead.
async fn keep_reserved(node: &Node, demand: &Demand, reserver: &mut ActorRef<NoMessage>) {
    loop {
        tokio::select! {
            biased;
            () = extension::fenced(node) => return,
            () = until_down(reserver) => {}
        }
        match node.spawn(Reservation::spec(()).needs(demand.clone())).await {
            Ok(reservation) => *reserver = reservation,
            Err(_) => tokio::time::sleep(RESERVATION_PAUSE).await,
        }
    }
}
