//! Responses per second, measured by wrk.

use std::env::current_exe;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use rivals_harness::{Outcome, Rounds, Sample, Unit, Wanted, all_unless_named, name};
use rivals_harness::{python_with, samples_of};

use crate::client::Connection;
use crate::isolation::{SOURCES, isolated};
use crate::programs;
use crate::servers::ADDRESS;

/// As requested by `post.lua`.
const EVENTS: f64 = 100.0;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Bench {
    #[value(name = "http_noop_32")]
    Noop32,
    #[value(name = "http_noop_256")]
    Noop256,
    #[value(name = "http_python")]
    Python,
    #[value(name = "http_events")]
    Events,
    #[value(name = "http_asgi")]
    Asgi,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum Who {
    Mobula,
    Axum,
    RayServe,
    Litserve,
    Uvicorn,
}

pub fn compare(wanted: Wanted<Bench, Who>) -> Outcome<()> {
    let (benches, sides) = (all_unless_named(wanted.only), all_unless_named(wanted.who));
    let runs = |who| sides.contains(&who) && benches.iter().any(|&bench| takes_part(who, bench));
    let python = match runs(Who::RayServe) || runs(Who::Litserve) {
        true => python_with("serve", &["ray[serve]==2.60.*", "litserve==0.2.19", "cloudpickle"])?,
        false if benches.contains(&Bench::Python) => programs::python()?,
        false => "python3".into(),
    };
    let asgi_python =
        if benches.contains(&Bench::Asgi) { programs::python()? } else { python.clone() };
    let rounds = Rounds { benches, sides, ours: &[Who::Mobula], rounds: wanted.rounds.into() };
    rounds.run(|who, bench| match bench {
        _ if !takes_part(who, bench) => Ok(Vec::new()),
        Bench::Asgi => isolated_turn(who, bench, &asgi_python),
        _ => isolated_turn(who, bench, &python),
    })
}

fn takes_part(who: Who, bench: Bench) -> bool {
    match who {
        Who::Mobula => true,
        Who::Axum => !matches!(bench, Bench::Python | Bench::Asgi),
        Who::RayServe => !matches!(bench, Bench::Events | Bench::Asgi),
        Who::Litserve => bench == Bench::Python,
        Who::Uvicorn => bench == Bench::Asgi,
    }
}

fn isolated_turn(who: Who, bench: Bench, python: &Path) -> Outcome<Vec<Sample>> {
    isolated(|mut command| {
        command.args(["turn", &name(who), &name(bench)]).arg(python);
        samples_of(command)
    })
}

pub fn turn(who: Who, bench: Bench, python: &Path) -> Outcome<()> {
    let mut server = server(who, bench, python)?.stdout(Stdio::null()).spawn()?;
    tokio::runtime::Runtime::new()?.block_on(wait_until_ready(&mut server))?;
    let (path, connections, factor, unit) = match bench {
        Bench::Noop32 | Bench::Python | Bench::Asgi => ("/", 32, 1.0, Unit::RequestsPerSecond),
        Bench::Noop256 => ("/", 256, 1.0, Unit::RequestsPerSecond),
        Bench::Events => ("/events", 256, EVENTS, Unit::EventsPerSecond),
    };
    wrk(path, 8, "1s")?;
    let rate = wrk(path, connections, "3s")?;
    println!("{}", serde_json::to_string(&[Sample::new(rate * factor, unit)])?);
    Ok(server.kill()?)
}

fn server(who: Who, bench: Bench, python: &Path) -> Outcome<Command> {
    let is_rust = matches!(who, Who::Mobula | Who::Axum);
    let mut command = Command::new(if is_rust { current_exe()? } else { python.into() });
    command.current_dir(Path::new(SOURCES).join("python"));
    match (who, bench) {
        (Who::RayServe, _) => command.arg("ray_noop.py"),
        (Who::Litserve, _) => command.arg("litserve_noop.py"),
        (Who::Uvicorn, _) => command.args([
            "-m",
            "uvicorn",
            "fastapi_noop:app",
            "--no-access-log",
            "--log-level=error",
        ]),
        (_, Bench::Python) => {
            command.args(["serve", "mobula_noop.py:Noop", "--python"]).arg(python)
        }
        (_, Bench::Asgi) => command.args(["serve", "fastapi_noop.py:app", "--python"]).arg(python),
        _ => command.args(["server", &name(who)]),
    };
    Ok(command)
}

async fn wait_until_ready(server: &mut Child) -> Outcome<()> {
    let began = Instant::now();
    while server.try_wait()?.is_none() && began.elapsed() < Duration::from_secs(180) {
        if let Ok(mut connection) = Connection::open(ADDRESS.parse()?).await
            && let Ok((200, body)) = connection.post("/", "", r#"{"x": 7}"#).await
            && body.replace(' ', "") == r#"{"y":7}"#
        {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Err("the server did not start".into())
}

fn wrk(path: &str, connections: u32, duration: &str) -> Outcome<f64> {
    let output = Command::new("wrk")
        .args(["-t1", &format!("-c{connections}"), "-d", duration, "--timeout", "10s"])
        .args(["-s", &format!("{SOURCES}/post.lua"), &format!("http://{ADDRESS}{path}")])
        .output()
        .map_err(|error| format!("cannot run wrk: {error}; install it"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    match text.lines().last().and_then(|line| line.split_once('\t')) {
        Some((rate, "0")) => Ok(rate.parse()?),
        _ => Err(format!("requests failed:\n{text}").into()),
    }
}
