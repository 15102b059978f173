//! The programs of `mobula submit`.
//!
//! Each job is a [role](mobula_node::roles), whose record has its files, its state and its output. The command
//! starts a `Submission` on one node, which is where its rights are checked, and that node founds the role. The holder
//! places a `Runner` where the demand fits, and the node of the runner holds the role until the attempt has ended.

mod duty;
mod job;
mod leftovers;
mod output;
mod process;
pub(crate) mod protocol;
mod runner;
mod service;

use mobula_actors::{Actor, Context, Fault, kind};
use mobula_node::roles::Roles;
use mobula_node::{Node, NodeBuilder};

use duty::JobDuty;
use protocol::{JobSpec, NoMessage};
pub(crate) use service::Jobs;

/// The label that `mobula submit` demands for a job with an environment or a GPU.
pub(crate) const LABEL: &str = "mobula.jobs";

pub(crate) fn host(builder: NodeBuilder) -> NodeBuilder {
    let builder = builder.label(LABEL).with(Roles::<JobDuty>::default()).with(Jobs::default());
    builder.host::<Submission>().host::<runner::Runner>()
}

/// Makes its node the first holder of a job as it starts.
pub(crate) struct Submission;
kind!(Submission = "mobula.code.job");

impl Actor for Submission {
    type Args = JobSpec;
    type Msg = NoMessage;
    const IS_BOXED: bool = true;

    async fn start(mut spec: JobSpec, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let node = Node::of(ctx)?;
        let id = spec.token.job_id();
        duty::copy_files(&node, &mut spec).await?;
        Jobs::add(&node, spec).await?;
        tracing::info!(job = id, "accepted a job");
        Ok(Self)
    }

    async fn handle(&mut self, _: NoMessage, _: &mut Context<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::Kind;
    use mobula_net::{Rights, Verb};

    use super::*;

    #[test]
    fn jobs_need_the_right_to_send_code() {
        for kind in [Submission::NAME, runner::Runner::NAME] {
            let limited = Rights::of([Verb::Start]);
            assert!(limited.may_start(kind, &[0; 5]).is_err());
            assert!(limited.kinds([Rights::CODE]).may_start(kind, &[0; 5]).is_ok());
        }
    }
}
