//! `mobula profile`.

use std::time::Duration;

use clap::Args;
use mobula_command::ConnectArgs;

use super::connect::observe;
use super::{render, watch};
use crate::error::{Context, OperateError, Result};
use crate::pages::model::Page;
use crate::pages::profile::{HOW_TO_ALLOW, graph, request};
use crate::report::{Frame, Recording};
use crate::source::Source;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments of `mobula profile`.
#[derive(Debug, Args)]
pub struct ProfileArgs {
    /// The id, name or type of an actor, or its path in a tree.
    actor: String,
    #[command(flatten)]
    cluster: ConnectArgs,
}

pub(super) async fn profile(args: ProfileArgs) -> Result<()> {
    let source = observe(&args.cluster).await?;
    let ids = watch::resolve(&source, args.actor).await?;
    let [id] = &ids[..] else {
        return Err(ids.join(", ")).context("several actors match; choose one");
    };
    let page = Page::new("", [graph(&record(&source, id).await?, 0)]);
    render::write(render::page(&page)).map(drop)
}

async fn record(source: &Source, actor: &str) -> Result<Vec<Frame>> {
    // A profile in the first answer is an old one.
    let mut after_us = None;
    loop {
        match request(&source.survey().await?, actor, after_us.unwrap_or(0)).await {
            Some(Recording::Finished { unix_us, .. }) if after_us.is_none() => {
                after_us = Some(unix_us)
            }
            Some(Recording::Finished { frames, .. }) => return frames.context("cannot record"),
            Some(Recording::InProgress) => after_us = after_us.or(Some(0)),
            Some(Recording::NotAllowed) => {
                return Err(OperateError::new(format!("the node of this actor {HOW_TO_ALLOW}")));
            }
            None => return Err(OperateError::new("no node reports this actor: see `mobula why`")),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
