//! Predicts negative ratings between traders: trains XGBoost on the ratings before 2014, and scores
//! the rest as a stream. `docs/guides/streams/rust.md` shows how to run it on three nodes and kill
//! one.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Parser;
use mobula::durable::{Durable, Journal};
use mobula::prelude::*;
use mobula::process::Program;
use mobula::serve::{Http, Service};
use mobula::streams::{
    DAY, Decayed, Millis, Sink, Sliding, Source, Stream, StreamActor, StreamContext, Streams,
};

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/fraud_stream");
const LIVE_FROM: Millis = 1_388_534_400_000;

/// Scores ratings until Ctrl-C, and keeps its files in the current folder.
#[derive(Parser)]
struct Flags {
    /// A CSV file of source,target,rating,time without a header. By default, one is generated.
    #[arg(long)]
    input: Option<PathBuf>,
    /// Passes the live ratings through the topic `ratings` of these brokers, instead of a folder.
    #[arg(long)]
    kafka: Option<String>,
    /// Where features are served, as in /fraud/rated/35.
    #[arg(long, default_value = "127.0.0.1:8000")]
    http: String,
}

#[derive(Clone, Serialize, Deserialize)]
struct Rating {
    source: u64,
    target: u64,
    rating: f64,
    time: f64,
    #[serde(default)]
    features: Vec<f64>,
    risk: Option<f64>,
}

fn time_of(rating: &Rating) -> Millis {
    (rating.time * 1_000.0) as Millis
}

/// The ratings that a trader has given, or has received.
#[derive(Default, Serialize, Deserialize)]
struct Trader<const GIVES: bool> {
    month: Sliding<{ 30 * DAY }>,
    trust: Decayed<{ 180 * DAY }>,
}

impl<const GIVES: bool> Trader<GIVES> {
    fn features(&self, now: Millis) -> [f64; 4] {
        let month = self.month.at(now);
        [month.count as f64, month.mean(), month.min, self.trust.at(now)]
    }
}

impl<const GIVES: bool> StreamActor for Trader<GIVES> {
    const KIND: &'static str = if GIVES { "rater" } else { "rated" };
    type In = Rating;
    type Out = Rating;

    fn handle(&mut self, mut event: Rating, ctx: &mut StreamContext<Self>) -> Result<(), Fault> {
        // The rating is the label, so it is added only afterwards.
        event.features.extend(self.features(ctx.time()));
        self.month.add(ctx.time(), event.rating);
        self.trust.add(ctx.time(), event.rating);
        ctx.emit(event);
        Ok(())
    }

    fn view(&self, now: Millis) -> impl Serialize {
        self.features(now)
    }
}

/// The one definition of the features, for training and for production.
fn features(ratings: Source<Rating>) -> Stream<Rating> {
    let raters = ratings.time(time_of).by::<Trader<true>>(|it| it.source.to_string());
    raters.by::<Trader<false>>(|it| it.target.to_string())
}

#[derive(Serialize, Deserialize)]
enum ScorerMsg {
    Score(Vec<Rating>, Reply<Vec<Rating>>),
}
protocol!(ScorerMsg = "fraud.scorer/1");

#[tokio::main]
async fn main() -> Result<(), Fault> {
    let flags = Flags::parse();
    let input = flags.input.as_deref().unwrap_or_else(|| Path::new("generated.csv"));
    let history = || {
        Source::csv(input).option("names", "source,target,rating,time").option("header", "false")
    };
    let (feed, live) = match &flags.kafka {
        Some(servers) => (Sink::kafka(servers, "ratings"), Source::kafka(servers, "ratings")),
        None => (Sink::json_lines("live"), Source::json_lines("live").follow()),
    };
    // This stands in for the application that sends ratings.
    let producer = history().time(time_of).filter(|it| time_of(it) >= LIVE_FROM).write(feed);
    let scored = features(history().then(LIVE_FROM, live)).ask("scorer", ScorerMsg::Score);
    let streams = Streams::new().stream("fraud", scored.write(Sink::json_lines("verdicts")));
    let builder = Node::builder().streams(streams.stream("producer", producer));
    if !mobula::operate::is_first() {
        return Ok(builder.start_from_env().await?.run_until_shutdown().await?);
    }

    if flags.input.is_none() && !input.exists() {
        Command::new("python3")
            .arg(format!("{HERE}/ratings.py"))
            .stdout(File::create(input)?)
            .status()?;
    }
    fs::create_dir_all("live")?;
    let durable = Durable::new(Journal::open("fraud.db").await?);
    let node = builder.durable(durable).start_from_env().await?;
    let training = tempfile::tempdir()?;
    let past = features(history()).filter(|it| time_of(it) < LIVE_FROM);
    past.write(Sink::json_lines(&training)).run(&node).await?;
    let model = Program::python(format!("{HERE}/scorer.py"));
    let model = model.spec::<ScorerMsg, _>(training.path().to_owned());
    let model = model.start_timeout(std::time::Duration::from_secs(300));
    let _scorer = Service::new("scorer", model).start(&node).await?;
    println!("The model is trained. Verdicts appear in verdicts/ every 10 s.");
    Ok(Http::new().merge(node.stream("fraud").routes()).listen(flags.http).serve(&node).await?)
}
