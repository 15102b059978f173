//! `mobula dash`, `top`, `logs` and `why`.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdout};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use clap::Args;
use mobula_actors::SpawnBoxed;
use mobula_actors::id::NodeId;
use mobula_command::ConnectArgs;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::connect::observe;
use super::render;
use crate::error::{OperateError, Result};
use crate::pages::why::Evidence;
use crate::pages::{self, PageName, Params};
use crate::report::{EVERY_ACTOR, Level, LogEntry, LogFilter, Order, ROWS_MAX, unix_us};
use crate::source::{Source, Survey};
use crate::{Dashboard, text};

/// Long enough for every node to have measured the load of its actors.
const REFRESH_INTERVAL: Duration = Duration::from_millis(1_600);
const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);
const LINES_DEFAULT: usize = 100;
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// The arguments of `mobula dash`.
#[derive(Debug, Args)]
pub struct DashArgs {
    /// Where to listen. Anything but loopback needs TLS and tokens.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8300")]
    listen: String,
    /// The certificate chain for HTTPS, in PEM format.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The key of that certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// The tokens with which visitors sign in, one on each line.
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// A name by which visitors reach the dashboard, such as that of a proxy. May be repeated.
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
    #[command(flatten)]
    cluster: ConnectArgs,
}

/// The arguments of `mobula top`.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// List the top 50 actors in this order instead of the overview.
    #[arg(long, value_name = "ORDER")]
    by: Option<Order>,
    /// With --by, list Mobula's own actors too.
    #[arg(long, requires = "by")]
    all: bool,
    /// Show tasks, jobs, services, workflows and the decisions of the autoscaler.
    #[arg(long, conflicts_with = "by")]
    services: bool,
    /// Print once and exit. This is the default if the output is not a terminal.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    cluster: ConnectArgs,
}

/// The arguments of `mobula logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The id, name or type of an actor, its path in a tree, or the name of a service, a workflow, an
    /// entity, a stream, a pipeline or a stage. By default all lines are printed.
    actor: Option<String>,
    /// Keep printing new lines.
    #[arg(short, long)]
    follow: bool,
    /// The number of recent lines to print [default: 100, or all with --since]. Each node keeps 2 MiB of them.
    #[arg(short = 'n', long)]
    lines: Option<usize>,
    /// Only the lines of this recent time, such as 10m or 2h, or those since 2027-01-31T09:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = since)]
    since: Option<u64>,
    /// Print each line as one JSON object.
    #[arg(long)]
    json: bool,
    /// Only the lines of this node, which may have died.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Only lines of this level or above.
    #[arg(long, default_value = "debug")]
    level: Level,
    #[command(flatten)]
    cluster: ConnectArgs,
}

/// The arguments of `mobula why`.
#[derive(Debug, Args)]
pub struct WhyArgs {
    /// The id, name or type of an actor, its path in a tree, or a kind that is waiting.
    actor: String,
    #[command(flatten)]
    cluster: ConnectArgs,
}

pub(super) async fn dash(args: DashArgs) -> Result<()> {
    let mut dashboard =
        args.allow_host.iter().fold(Dashboard::new(args.listen), Dashboard::allow_host);
    if let Some((certificate, key)) = args.tls_cert.zip(args.tls_key) {
        dashboard = dashboard.tls(certificate, key);
    }
    if let Some(tokens) = args.tokens {
        dashboard = dashboard.tokens(tokens);
    }
    let source = Arc::new(observe(&args.cluster).await?);
    let server = dashboard.serve(source.clone()).await?;
    Handle::current().spawn_boxed(async move { source.track_members().await });
    render::note(&format!("the dashboard is at {}", server.url()));
    server.drain_on_signal().await.map_err(OperateError::new)
}

pub(super) async fn top(args: TopArgs) -> Result<()> {
    let source = observe(&args.cluster).await?;
    let name = match args.by {
        Some(_) => PageName::Actors,
        None if args.services => PageName::Tables,
        None => PageName::Overview,
    };
    let search = if args.all { EVERY_ACTOR.into() } else { String::new() };
    let params = Params { order: args.by.unwrap_or_default(), search, ..Params::default() };
    if args.once || !stdout().is_terminal() {
        return print_measured(&source, name, &params).await;
    }
    loop {
        let page = render::page(&pages::build(&source, name, &params).await?);
        if render::write(CLEAR_SCREEN.to_owned() + &page)?.is_break() {
            return Ok(());
        }
        sleep(REFRESH_INTERVAL).await;
    }
}

pub(super) async fn why(args: WhyArgs) -> Result<()> {
    let params = Params { actor: args.actor, ..Params::default() };
    print_measured(&observe(&args.cluster).await?, PageName::Actor, &params).await
}

pub(super) async fn logs(args: LogsArgs) -> Result<()> {
    let source = observe(&args.cluster).await?;
    let (actors, node) = (names_in_log(&source, args.actor).await?, args.node.unwrap_or_default());
    let mut filter =
        LogFilter { actors, node, level: args.level, limit: ROWS_MAX, ..LogFilter::default() };
    let default = args.since.map_or(LINES_DEFAULT, |_| usize::MAX);
    let mut shown = args.lines.unwrap_or(default);
    let (since_us, mut silent) = (args.since.unwrap_or(0), Vec::new());
    let format = if args.json { render::log_json } else { render::log_line };
    loop {
        let survey = source.survey().await?;
        let entries = match filter.after {
            Some(_) => survey.log(filter.clone()).await,
            None => latest_lines(&survey, filter.clone(), shown, since_us).await,
        };
        if std::mem::replace(&mut silent, survey.silent()) != silent && !silent.is_empty() {
            render::note(&format!("no answer from {}", silent.join(", ").escape_debug()));
        }
        let recent = Vec::from_iter(entries.iter().filter(|it| it.line.unix_us >= since_us));
        if recent.is_empty() && !args.follow {
            render::note("no log lines match: check the node, the actor and the level");
        }
        let lines: String = recent.into_iter().take(shown).rev().map(format).collect();
        if render::write(lines)?.is_break() || !args.follow {
            return Ok(());
        }
        shown = usize::MAX;
        advance(filter.after.get_or_insert_default(), &entries);
        if entries.len() < ROWS_MAX {
            sleep(FOLLOW_INTERVAL).await;
        }
    }
}

/// Returns at least `count` lines or all since a time, the newest first.
async fn latest_lines(
    survey: &Survey<'_>,
    mut filter: LogFilter,
    count: usize,
    since_us: u64,
) -> Vec<LogEntry> {
    let mut entries = Vec::new();
    loop {
        let page = survey.log(filter.clone()).await;
        // A node sends only this many, so beyond them the lines of some nodes can be missing.
        let complete_to_us = page.get(ROWS_MAX - 1).map(|entry| entry.line.unix_us);
        let is_enough = |&time: &u64| time < since_us || entries.len() + ROWS_MAX >= count;
        let Some(time) = complete_to_us.filter(|time| !is_enough(time)) else {
            entries.extend(page);
            return entries;
        };
        entries.extend(page.into_iter().take_while(|entry| entry.line.unix_us >= time));
        filter.before_us = Some(time);
    }
}

/// Returns the Unix time in microseconds.
fn since(text: &str) -> Result<u64, &'static str> {
    let ago = humantime::parse_duration(text).ok();
    let time = ago.map(|ago| SystemTime::now().checked_sub(ago).unwrap_or(SystemTime::UNIX_EPOCH));
    let time = time.or_else(|| humantime::parse_rfc3339(text).ok());
    time.map(unix_us).ok_or("expected a time such as 10m, 2h or 2027-01-31T09:00:00Z")
}

fn advance(cursors: &mut BTreeMap<NodeId, u64>, newest_first: &[LogEntry]) {
    cursors.extend(newest_first.iter().rev().map(|entry| (entry.node, entry.line.number)));
}

/// Returns the ids of the actors with this name, and the name itself if something else has it.
async fn names_in_log(source: &Source, name: Option<String>) -> Result<Vec<String>> {
    let Some(name) = name else { return Ok(Vec::new()) };
    let is_owner =
        pages::entry::page(&source.survey().await?, &Params::default(), &name).await.is_some();
    let owners = if is_owner { pages::logs::owner_names(&name) } else { Vec::new() };
    match resolve(source, name).await {
        Ok(ids) => Ok([ids, owners].concat()),
        Err(error) if owners.is_empty() => Err(error),
        Err(_) => Ok(owners),
    }
}

pub(super) async fn resolve(source: &Source, actor: String) -> Result<Vec<String>> {
    if text::parse_actor_id(&actor).is_some() {
        return Ok(vec![actor]);
    }
    let ids = Evidence::gather(&source.survey().await?, &actor).await.ids();
    if ids.is_empty() {
        return Err(OperateError::new(format!(
            "no actor matches {actor:?}: `mobula top --by busy` lists some, and `mobula why` shows the output of jobs and failed tasks"
        )));
    }
    Ok(ids)
}

/// Nodes time their actors only while they are watched, which the first request brings about.
async fn print_measured(source: &Source, name: PageName, params: &Params) -> Result<()> {
    pages::build(source, name, params).await?;
    sleep(REFRESH_INTERVAL).await;
    render::write(render::page(&pages::build(source, name, params).await?)).map(drop)
}
