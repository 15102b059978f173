//! Replicas in Python. `mobula serve` handles signals, so tests run it in a copy of this program.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::Stdio;
use std::{env, fs, thread};

use clap::Parser;
use futures::future::join_all;
use mobula_actors::{Reply, protocol};
use mobula_resources::process::{Process, Program};
use mobula_serve::Service;
use mobula_serve::command::{ServeArgs, serve};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use test_support::{ChildGuard, Signal, has_python, this_test};

use crate::client::{FORM, FORM_BODY, ask, eventually, send};
use crate::cluster::nodes;

const MODEL: &str = include_str!("model.py");
const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../python");
const IS_SERVER: &str = "MOBULA_TEST_SERVER";

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    args: ServeArgs,
}

struct Served {
    child: ChildGuard,
    at: SocketAddr,
    folder: TempDir,
}

impl Served {
    /// Returns `None` without Python, and in the copy once it has served.
    fn start() -> Option<Self> {
        if env::var_os(IS_SERVER).is_some() {
            let cli = Cli::parse_from("serve model.py:Model --listen 0 --arg factor=3".split(' '));
            thread::spawn(move || serve(&cli.args, None).unwrap()).join().unwrap();
            return None;
        }
        if !has_python() {
            return None;
        }
        let folder = TempDir::new().unwrap();
        fs::write(folder.path().join("model.py"), MODEL).unwrap();
        let mut command = this_test();
        command.env(IS_SERVER, "1").env("PYTHONPATH", PACKAGE).current_dir(&folder);
        let mut child = ChildGuard::spawn(command.stdout(Stdio::piped()));
        let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
        let at = lines.find_map(|line| line.ok()?.split_once("http://")?.1.parse().ok()).unwrap();
        Some(Self { child, at, folder })
    }
}

#[tokio::test]
async fn the_methods_of_a_class_are_routes() {
    let Some(Served { at, .. }) = &Served::start() else { return };
    let ask = async |head, body| ask(*at, head, body).await;
    let large = ask("POST /", r#"{"x": 100000000000000000000001}"#).await;
    assert_eq!(large.body, r#"{"y":300000000000000000000003}"#);
    assert_eq!(ask("POST /count", "3").await.events(), ["0", "1", "2"]);
    assert_eq!(ask(FORM, FORM_BODY).await.body, r#"[5,"007"]"#);
    let chat = r#"{"messages": [{"role": "user", "content": "é"}], "temperature": 0.7, "seed": 1}"#;
    let completion = ask("POST /v1/chat/completions", chat).await.json();
    assert_eq!(completion["choices"][0]["message"]["content"], "é at 0.7");
    let image = "x".repeat(3 << 20);
    assert_eq!(ask("POST /size", &image).await.json()[0], 3 << 20);
    let counted = r#"outcome="answered"} 6"#;
    eventually(async || ask("GET /metrics", "").await.body.contains(counted)).await;
}

#[tokio::test]
async fn bad_requests_exceptions_and_crashes_each_fail_one_request() {
    let Some(Served { at, .. }) = &Served::start() else { return };
    ask(*at, "POST /", r#"{"x": "1"}"#).await.assert_invalid("x");
    ask(*at, "POST /double", r#"{"x": 1, "z": 2}"#).await.assert_invalid("z");
    ask(*at, "POST /count", "{}").await.assert_invalid("to");
    let chat = r#"{"messages": [{"role": "user", "content": ""}], "stream": true}"#;
    ask(*at, "POST /v1/chat/completions", chat).await.assert_invalid("messages");
    for (body, status) in [("{", 400), ("-1", 404), ("0", 500)] {
        assert_eq!(ask(*at, "POST /", body).await.status, status);
    }
    assert_eq!(ask(*at, "POST /crash", "").await.status, 502);
    assert_eq!(ask(*at, "POST /version", "").await.body, "1");
}

#[tokio::test]
async fn concurrent_requests_share_batches_and_get_their_own_answers() {
    let Some(Served { at, .. }) = &Served::start() else { return };
    let batch_size = async |x: u64| {
        let answer = ask(*at, "POST /double", &x.to_string()).await.json();
        assert_eq!(answer[0], 2 * x);
        answer[1].as_u64().filter(|&size| size <= 4).unwrap()
    };
    eventually(async || join_all((0..32).map(batch_size)).await.iter().any(|&size| size > 1)).await;
}

#[tokio::test]
async fn a_client_that_leaves_cancels_a_coroutine() {
    let Some(Served { at, .. }) = &Served::start() else { return };
    let request = send(*at, "POST /wait", "").await;
    eventually(async || ask(*at, "POST /waited", "").await.body == "1").await;
    drop(request);
    eventually(async || ask(*at, "POST /waited", "").await.body == "2").await;
}

#[tokio::test]
async fn sighup_loads_the_file_again_and_sigterm_ends_the_command() {
    let Some(mut served) = Served::start() else { return };
    let edited = MODEL.replace("VERSION = 1", "VERSION = 2");
    fs::write(served.folder.path().join("model.py"), edited).unwrap();
    served.child.signal(Signal::HUP);
    eventually(async || ask(served.at, "POST /version", "").await.json().as_u64().unwrap() == 2)
        .await;
    served.child.signal(Signal::TERM);
    assert!(served.child.wait().unwrap().success());
}

#[derive(Serialize, Deserialize)]
enum ModelMsg {
    Wait(Reply<()>),
    Waited(Reply<u32>),
}
protocol!(ModelMsg = "test.model/1");

#[tokio::test]
async fn a_request_is_cancelled_in_a_python_actor_on_another_node() {
    if !has_python() {
        return;
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/serve/model.py");
    let program = Program::python(script).env("PYTHONPATH", PACKAGE);
    let [near, far] =
        nodes(|node| node.host_program::<ModelMsg, ()>("model", program.clone())).await;
    let spec = Process::<ModelMsg>::hosted("model", ()).on(far.id().unwrap());
    let service = Service::new("model", spec).concurrency(2).timeout(mobula_actors::DEADLINE_MAX);
    let service = service.start(&near).await.unwrap();
    tokio::select! {
        answer = service.call(ModelMsg::Wait) => panic!("{answer:?}"),
        () = eventually(async || service.call(ModelMsg::Waited).await == Ok(1)) => {}
    }
    eventually(async || service.call(ModelMsg::Waited).await == Ok(2)).await;
    eventually(async || service.status().stable.open == 0).await;
}
