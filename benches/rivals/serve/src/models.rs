//! Scenarios of `mobula llm`. They run in namespaces.

use std::env::current_exe;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use rivals_harness::Outcome;
use serde_json::{Value, json};

use crate::client::Connection;
use crate::load::{Request, failures, percentile_ms, requests_during, seconds};
use crate::process::{Process, signal};
use crate::programs::LLAMA_SERVER;
use crate::servers::{ADDRESS, CHAT};

/// That of a server without Mobula.
const DIRECT: &str = "127.0.0.1:8001";
/// Of each of the two servers.
const SLOTS: usize = 2;
const FIRST_TOKENS: usize = 2_000;
const WARM_UP: usize = 200;
const QUESTIONS: [&str; 3] = ["Name a fish there.", "What does it eat?", "Who hunts it?"];

pub async fn first_token() -> Outcome<Value> {
    let program = current_exe()?.display().to_string();
    let mut alone = Command::new(&program);
    let _alone = Process::start("alone", alone.args(["model", DIRECT]), "listening on").await?;
    let _pool = pool(1, [program, "model".into(), "127.0.0.1:{port}".into()]).await?;
    let mut direct = Connection::open(DIRECT.parse()?).await?;
    let mut through = Connection::open(ADDRESS.parse()?).await?;
    let mut pairs = Vec::new();
    for _ in 0..WARM_UP + FIRST_TOKENS {
        pairs.push([first_event(&mut direct).await?, first_event(&mut through).await?]);
    }
    let at = |percent| {
        let of = |side: usize| percentile_ms(pairs[WARM_UP..].iter().map(|it| it[side]), percent);
        json!({"direct": of(0), "mobula": of(1), "added": rounded(of(1) - of(0))})
    };
    Ok(json!({"median_ms": at(50), "p99_ms": at(99)}))
}

async fn first_event(connection: &mut Connection) -> Outcome<Duration> {
    // As between real requests, the threads of the servers fall asleep.
    seconds(0.002).await?;
    let body = json!({"messages": [said("user", "Hello")], "stream": true}).to_string();
    let began = Instant::now();
    let first = connection.open_stream(CHAT, &body).await?;
    let delay = began.elapsed();
    connection.remaining_chunks().await?;
    if first.starts_with("data: ") { Ok(delay) } else { Err(format!("no event: {first}").into()) }
}

pub async fn conversations(model: &Path) -> Outcome<Value> {
    let words = llama_server(model, 2 * SLOTS, "8001");
    let mut command = Command::new(&words[0]);
    let server = Process::start("alone", command.args(&words[1..]), "listening on").await?;
    let alone = cached_tokens(DIRECT.parse()?, "").await?;
    drop(server);
    let on_two = async |headers| {
        let _pool = pool(2, llama_server(model, SLOTS, "{port}")).await?;
        cached_tokens(ADDRESS.parse()?, headers).await
    };
    let (with, without) = (on_two("").await?, on_two("x-affinity-key:\r\n").await?);
    Ok(json!({
        "cached_tokens": {"alone": alone, "mobula": with, "without_affinity": without},
        "ratio_to_alone": rounded(with as f64 / alone as f64),
    }))
}

/// Holds 20 conversations, with as many requests at a time as there are slots in all.
async fn cached_tokens(address: SocketAddr, headers: &str) -> Outcome<u64> {
    // With the number first, conversations share next to nothing, so any hit is one of their own.
    let begin = |miles| vec![said("system", &format!("{miles} miles off the coast lies a reef."))];
    let (mut conversations, mut cached) = (Vec::from_iter((10..30).map(begin)), 0);
    // If its turns followed at once, a conversation would find only its own slot free, and keep its
    // server without any affinity.
    for question in QUESTIONS {
        let turns =
            stream::iter(&mut conversations).map(|it| take_turn(address, headers, it, question));
        let counts: Vec<_> = turns.buffer_unordered(2 * SLOTS).try_collect().await?;
        cached += counts.iter().sum::<u64>();
    }
    Ok(cached)
}

/// Adds a question and its answer, and returns the cached tokens.
async fn take_turn(
    address: SocketAddr,
    headers: &str,
    messages: &mut Vec<Value>,
    question: &str,
) -> Outcome<u64> {
    messages.push(said("user", question));
    let body = json!({"messages": messages, "max_tokens": 4, "temperature": 0}).to_string();
    let (_, text) = Connection::open(address).await?.post(CHAT, headers, &body).await?;
    let answer: Value = serde_json::from_str(&text)?;
    messages.push(answer["choices"][0]["message"].clone());
    let cached = answer["usage"]["prompt_tokens_details"]["cached_tokens"].as_u64();
    cached.ok_or_else(|| format!("no cached tokens in {text}").into())
}

pub async fn model_kill(model: &Path) -> Outcome<Value> {
    // Each server gives the id of its process as the name of its model.
    let with_id = ["sh", "-c", r#"exec "$@" --alias $$"#, "sh"].map(String::from);
    let pool = pool(2, with_id.into_iter().chain(llama_server(model, SLOTS, "{port}"))).await?;
    let (mut stream, server) = endless_stream().await?;
    let (began, mut killed, mut rest) = (Instant::now(), Duration::ZERO, String::new());
    let kill = async {
        seconds(3.0).await?;
        signal("KILL", server)?;
        killed = began.elapsed();
        // A stream that merely breaks off has no error event.
        rest = stream.remaining_chunks().await.unwrap_or_default();
        seconds(8.0).await
    };
    let records = requests_during(ADDRESS.parse()?, 4, short_completion, kill).await?;
    let cut_off = records.iter().filter(|record| record.status == 502 && record.due < killed);
    // The stream had one of the slots.
    let in_hand = cut_off.count().min(SLOTS - 1);
    let servers = llama_servers()?;
    drop(pool);
    seconds(1.0).await?;
    let last_event = rest.trim_end().rsplit("\n\n").next().unwrap_or_default();
    Ok(json!({
        "stream_ended_with_error": last_event.starts_with("event: error"),
        "requests": records.len(),
        "failed_in_hand": in_hand,
        "other_failures": failures(&records) - in_hand,
        "servers_before_sigkill": servers,
        "servers_after_sigkill": llama_servers()?,
    }))
}

/// Returns a stream that has begun, and the process that sends it.
async fn endless_stream() -> Outcome<(Connection, u32)> {
    let body = json!({"messages": [said("user", "Count.")], "stream": true, "ignore_eos": true});
    let mut connection = Connection::open(ADDRESS.parse()?).await?;
    let first = connection.open_stream(CHAT, &body.to_string()).await?;
    let data = first.lines().find_map(|line| line.strip_prefix("data: "));
    let event: Value = serde_json::from_str(data.ok_or("the stream has no event")?)?;
    Ok((connection, event["model"].as_str().unwrap_or_default().parse()?))
}

fn short_completion(id: u64) -> Request {
    let body = json!({"prompt": id.to_string(), "max_tokens": 2}).to_string();
    Request { path: "/v1/completions", headers: "", body, expected: "choices".into() }
}

/// Counts the llama-server processes of this namespace. A process that has ended has no command
/// line.
fn llama_servers() -> Outcome<usize> {
    let commands =
        fs::read_dir("/proc")?.flatten().flat_map(|it| fs::read(it.path().join("cmdline")));
    Ok(commands.filter(|command| command.starts_with(LLAMA_SERVER.as_bytes())).count())
}

async fn pool(replicas: u32, server: impl IntoIterator<Item = String>) -> Outcome<Process> {
    let mut command = Command::new(current_exe()?);
    command.args(["llm", "--local", &format!("--replicas={replicas}"), "--"]).args(server);
    Process::start("llm", &mut command, &format!("listening on http://{ADDRESS}")).await
}

/// The context and the prompt cache grow with the slots.
fn llama_server(model: &Path, slots: usize, port: &str) -> Vec<String> {
    let (context, cache_mib) = (1_024 * slots, 128 * slots);
    let words = format!(
        "{LLAMA_SERVER} --offline --no-ui --host 127.0.0.1 --port {port} -t 1 \
         -np {slots} -c {context} --cache-ram {cache_mib} -m"
    );
    words.split(' ').map(String::from).chain([model.display().to_string()]).collect()
}

fn said(role: &str, content: &str) -> Value {
    json!({"role": role, "content": content})
}

fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}
