//! Serves a language model token by token, to OpenAI's clients and as server-sent events.
//!
//! Each replica is a Python process that runs `chat.py`, and needs `torch` and `transformers`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use mobula::prelude::*;
use mobula::process::Program;
use mobula::serve::{ChatRequest, Http, Service};

/// The first start may have to download the model.
const START_TIMEOUT: Duration = Duration::from_secs(600);
/// The streams of one replica, which take turns after each token.
const STREAMS: usize = 4;

#[derive(Serialize, Deserialize)]
enum ChatMsg {
    Say(ChatRequest, StreamSender<String>),
}
protocol!(ChatMsg = "example.chat/1");

/// Serves a language model at /v1/chat/completions and /say until it is interrupted.
#[derive(Parser)]
#[command(name = "chat")]
struct Flags {
    /// A model on Hugging Face, or a folder with one
    #[arg(long, default_value = "google/flan-t5-small")]
    model: String,
    /// A Python with torch and transformers
    #[arg(long, default_value = "python3")]
    python: PathBuf,
    /// The most replicas
    #[arg(long, value_name = "N", default_value_t = 2)]
    replicas: usize,
    /// The port on loopback, or HOST:PORT
    #[arg(long, value_name = "ADDRESS", default_value = "8000")]
    listen: String,
}

#[tokio::main]
async fn main() -> ExitCode {
    let node = Node::local();
    let served = serve(&node, Flags::parse()).await;
    node.stop().await;
    let Err(error) = served else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn serve(node: &Node, flags: Flags) -> Result<(), Box<dyn Error>> {
    let spec = program(&flags.python).spec::<ChatMsg, _>(flags.model).start_timeout(START_TIMEOUT);
    let chat = Service::new("chat", spec).replicas(1..=flags.replicas).concurrency(STREAMS);
    let chat = chat.start(node).await?;
    let http = Http::new().events("/say", &chat, ChatMsg::Say).openai("/v1", &chat, ChatMsg::Say);
    let server = http.listen(flags.listen).start().await?;
    eprintln!("listening on {}", server.url());
    Ok(server.drain_on_signal().await?)
}

fn program(python: &Path) -> Program {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR"));
    let program = Program::new(python).arg(sources.join("examples/chat/chat.py"));
    // Downloads depend on the settings for Hugging Face and for proxies.
    let program =
        std::env::vars_os().fold(program, |program, (name, value)| program.env(name, value));
    program.env("PYTHONPATH", sources.join("python"))
}
