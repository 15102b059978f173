//! The subcommand `mobula streams`.

use std::cmp::Reverse;
use std::error::Error;

use clap::{Args, Subcommand};
use mobula_command::{ConnectArgs, ObserveArgs, as_visitor, printable, silent_text, table};
use mobula_net::{Rights, Verb};
use serde_json::json;

use crate::error::StreamError;
use crate::protocol::{Action, Rewind, label};
use crate::service::{StreamRef, Streams, StreamsNode};
use crate::status::StreamStatus;
use crate::time::{Millis, age};

/// The flags of `mobula streams`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct StreamsArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    observe: ObserveArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Shows the stages, the partitions and the latest bad records of a stream.
    Show {
        /// The name of the stream.
        stream: String,
        #[command(flatten)]
        observe: ObserveArgs,
    },
    /// Starts a stuck stream again, after the cause was corrected.
    Retry(Target),
    /// Sets aside the event or the bad records on which a stream is stuck.
    Skip(Target),
    /// Lets a stuck stream continue, with the consequence that its status names.
    Accept(Target),
    /// Deletes the state of a stream, and reads its brokers again from a time on.
    Rewind {
        #[command(flatten)]
        target: Target,
        /// The time, as in `2026-03-01T12:00:00Z` or in milliseconds since 1970.
        #[arg(long, value_name = "TIME", value_parser = time)]
        to: Millis,
        /// Writes no output until the stream is back at its watermark, so that only the state is built anew.
        #[arg(long)]
        quiet: bool,
    },
    /// Moves one source to its start or to a time, and keeps the state.
    Reset {
        #[command(flatten)]
        target: Target,
        /// The name of the source, as in `kafka:payments`.
        source: String,
        /// The time, as in `2026-03-01T12:00:00Z` or in milliseconds since 1970. The default is its start.
        #[arg(long, value_name = "TIME", value_parser = time)]
        to: Option<Millis>,
    },
}

#[derive(Debug, Args)]
struct Target {
    /// The name of the stream.
    stream: String,
    #[command(flatten)]
    cluster: ConnectArgs,
}

/// Runs `mobula streams`, and returns its output.
///
/// # Errors
/// Fails if the cluster cannot be reached, the stream does not exist, or a repair is refused.
pub fn streams(args: &StreamsArgs) -> Result<String, Box<dyn Error>> {
    match &args.command {
        None => list(&args.observe, None),
        Some(Command::Show { stream, observe }) => list(observe, Some(stream)),
        Some(Command::Retry(target)) => repair(target, Action::Retry),
        Some(Command::Skip(target)) => repair(target, Action::Skip),
        Some(Command::Accept(target)) => repair(target, Action::Accept),
        Some(Command::Rewind { target, to, quiet }) => {
            let output = if *quiet { Rewind::Quiet } else { Rewind::Repeat };
            request(target, "reads its sources again", async |stream| {
                stream.rewind(*to, output).await
            })
        }
        Some(Command::Reset { target, source, to }) => {
            let effect = format!("has moved {source}, and records that it reads again count twice");
            request(target, &effect, async |stream| stream.reset(source, *to).await)
        }
    }
}

fn list(args: &ObserveArgs, only: Option<&str>) -> Result<String, Box<dyn Error>> {
    let answers = args.query(async |peer, timeout| peer.extension::<Streams>(timeout).await)?;
    let mut streams: Vec<_> =
        answers.nodes.into_values().flatten().map(StreamStatus::unpacked).collect();
    streams.retain(|stream| only.is_none_or(|name| name == stream.name));
    // While the journal is down, a node without the stream also says that it waits.
    streams.sort_by_key(|stream| (stream.name.clone(), Reverse(stream.nodes)));
    streams.dedup_by(|idle, other| idle.name == other.name && idle.nodes == 0);
    if let Some(name) = only.filter(|_| streams.is_empty()) {
        return Err(unknown(name));
    }
    if args.json {
        let silent: Vec<_> = answers.silent.iter().map(ToString::to_string).collect();
        return Ok(format!("{}\n", json!({"streams": streams, "silent": silent})));
    }
    let details: String = streams.iter().filter(|_| only.is_some()).map(details).collect();
    Ok(overview(&streams) + &details + &silent_text(&answers.silent))
}

fn repair(target: &Target, action: Action) -> Result<String, Box<dyn Error>> {
    request(target, "starts again from its checkpoint", async |stream| stream.repair(action).await)
}

fn request(
    Target { stream, cluster }: &Target,
    effect: &str,
    ask: impl AsyncFnOnce(StreamRef) -> Result<(), StreamError>,
) -> Result<String, Box<dyn Error>> {
    as_visitor(cluster, Rights::of([Verb::Members, Verb::Message, Verb::End]), async |node| {
        if !node.members().iter().any(|member| member.labels.contains(&label(stream))) {
            return Err(unknown(stream));
        }
        ask(node.stream(stream)).await.map_err(|error| printable(&error.to_string()))?;
        Ok(format!("{stream} {effect}\n"))
    })
}

fn overview(streams: &[StreamStatus]) -> String {
    let header = [
        "STREAM",
        "STATE",
        "NODES",
        "RECORDS",
        "LAG",
        "WATERMARK",
        "HELD BY",
        "SLOWEST",
        "CHECKPOINT",
        "LATE",
        "BAD",
    ];
    let rows = streams.iter().map(|stream| {
        [
            stream.name.clone(),
            stream.state.to_string(),
            stream.nodes.to_string(),
            stream.records.to_string(),
            stream.lag.to_string(),
            ago(stream.watermark),
            stream.held_back_by.as_deref().unwrap_or("-").to_owned(),
            stream.slowest().map_or("-", |stage| &stage.name).to_owned(),
            ago(stream.checkpoint_at),
            stream.late.to_string(),
            stream.bad.to_string(),
        ]
    });
    let reasons = streams
        .iter()
        .filter_map(|it| Some(format!("{} is {}: {}", it.name, it.state, it.reason.as_ref()?)));
    let warnings = streams
        .iter()
        .flat_map(|it| it.warnings.iter().map(|text| format!("{} warns: {text}", it.name)));
    reasons
        .chain(warnings)
        .fold(titled(header, rows), |text, reason| text + &printable(&reason) + "\n")
}

fn details(stream: &StreamStatus) -> String {
    let stages = stream.stages.iter().map(|it| {
        [
            it.name.clone(),
            format!("{:.0} %", 100.0 * it.busy),
            it.keys.to_string(),
            it.bytes.to_string(),
        ]
    });
    let partitions = stream.partitions.iter().map(|it| {
        [
            it.name.clone(),
            it.lag.to_string(),
            ago(it.newest),
            if it.is_idle { "yes" } else { "no" }.to_owned(),
        ]
    });
    let mut tables = vec![
        titled(["STAGE", "BUSY", "KEYS", "BYTES"], stages),
        titled(["PARTITION", "LAG", "NEWEST EVENT", "IDLE"], partitions),
    ];
    if !stream.latest_bad.is_empty() {
        tables.push(titled(
            ["LATEST BAD RECORDS"],
            stream.latest_bad.iter().map(|it| [it.to_string()]),
        ));
    }
    format!("\n{}", tables.join("\n"))
}

fn titled<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = rows.map(|row| row.map(|cell| printable(&cell)));
    table(&[header.map(String::from)].into_iter().chain(rows).collect::<Vec<_>>())
}

fn ago(time: Option<Millis>) -> String {
    match time.map(|time| age(time).as_secs_f64()) {
        None => "-".into(),
        Some(seconds @ ..120.0) => format!("{seconds:.1} s ago"),
        Some(seconds @ ..7_200.0) => format!("{:.0} min ago", seconds / 60.0),
        Some(seconds @ ..172_800.0) => format!("{:.0} h ago", seconds / 3_600.0),
        Some(seconds) => format!("{:.0} days ago", seconds / 86_400.0),
    }
}

fn time(text: &str) -> Result<Millis, String> {
    mobula_connectors::parse_time(text).ok_or_else(|| {
        "give milliseconds since 1970, or a time such as 2026-03-01T12:00:00Z".into()
    })
}

fn unknown(stream: &str) -> Box<dyn Error> {
    format!("no node runs a stream with the name {stream:?}: `mobula streams` lists them").into()
}
