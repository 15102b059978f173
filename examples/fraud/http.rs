//! `POST /score`: the probability of fraud between two traders, by what the stream has taught so far.

use std::io::Write;

use mobula::prelude::*;
use mobula::serve::{Failure, Http, Server, Service};

use crate::actors::{Actors, PartitionMethods, PartitionRef, ScorerMethods, ScorerRef};
use crate::domain::features::{Features, giver_features, receiver_features};
use crate::domain::halves::owner;

pub async fn serve(actors: &Actors, node: &Node, address: &str) -> Result<Server, Fault> {
    let lookup = Lookup { partitions: actors.partitions.clone(), scorer: actors.scorer.clone() };
    let service = Service::new("score", Lookup::spec(lookup)).replicas(1..=64).start(node).await?;
    let http = Http::new().try_post("/score", &service, LookupMsg::score);
    let server = http.listen(address).start().await?;
    // Standard error may be closed.
    let _ = writeln!(std::io::stderr(), "listening on {}", server.url());
    Ok(server)
}

/// Reads histories and the model, and changes neither.
#[derive(Clone, Serialize, Deserialize)]
struct Lookup {
    partitions: Vec<PartitionRef>,
    scorer: ScorerRef,
}

#[mobula::actor(kind = "fraud.score", no_checkpoints)]
impl Lookup {
    /// The time is in seconds since the Unix epoch.
    pub async fn score(&self, source: u64, target: u64, time: f64) -> Result<f64, Failure> {
        let unavailable =
            |error| Failure::new(503, format!("the pipeline did not answer: {error}"));
        self.predict(source, target, time).await.map_err(unavailable)
    }

    async fn predict(&self, source: u64, target: u64, time: f64) -> Result<f64, Fault> {
        let history = |trader| {
            self.partitions[owner(trader, self.partitions.len())].history(trader).into_future()
        };
        let (source, target) = tokio::try_join!(history(source), history(target))?;
        let (giver, receiver) = (giver_features(&source, time), receiver_features(&target, time));
        self.scorer.predict(Features { giver, receiver }).await?
    }
}
