//! Times a handshake alone, between two network layers without a node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula::actors::id::{NodeId, PeerKey};
use mobula::net::{ClusterKey, Identity};
use mobula_net::{DialOutcome, Inbound, Link, Message, Net, NetConfig, split_address};
use tokio::sync::Notify;

use crate::Outcome;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the time from the dial until both sides have admitted each other.
pub async fn time(cluster: &ClusterKey) -> Outcome<Duration> {
    let ((dialer, dialed), (listener, accepted)) = (start(cluster).await?, start(cluster).await?);
    let (peer, address) = split_address(&listener.addresses()[0])?;
    let began = Instant::now();
    dialer.dial(peer, &address)?;
    for side in [dialed, accepted] {
        tokio::time::timeout(TIMEOUT, side.0.notified()).await?;
    }
    let time = began.elapsed();
    dialer.stop().await;
    listener.stop().await;
    Ok(time)
}

async fn start(cluster: &ClusterKey) -> Outcome<(Net, Arc<Connected>)> {
    let (key, connected) = (Identity::generate(), Arc::new(Connected(Notify::new())));
    let certificate = cluster.admit(key.peer_key(), TIMEOUT);
    let mut config = NetConfig::new(key, 1, certificate);
    config.listen = Some("/ip4/127.0.0.1/tcp/0".into());
    Ok((Net::start(config, connected.clone()).await?, connected))
}

struct Connected(Notify);

impl Inbound for Connected {
    fn connected(&self, _: NodeId, _: Link, _: String) {
        self.0.notify_one();
    }

    fn disconnected(&self, _: NodeId, _: bool, _: Vec<Message>) {}

    fn dial_outcome(&self, _: PeerKey, _: DialOutcome) {}

    fn message(&self, _: NodeId, _: &Link, _: Message) {}
}
