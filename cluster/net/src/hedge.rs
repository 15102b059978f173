//! A TCP transport that sends a second connection request if the first one is not answered soon.
//!
//! TCP repeats a lost request only after a second. Linux occasionally drops a request that arrives while
//! the listener is closing, which is exactly when a crashed node is dialled. That node is declared dead
//! only after every neighbour has been refused.

use std::{
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    task::{Context, Poll},
};

use futures::{FutureExt, future::BoxFuture};
use libp2p::{
    Multiaddr, Transport, TransportError,
    core::transport::{DialOpts, ListenerId, TransportEvent},
    tcp,
};

use super::{gateway, limits::SECOND_REQUEST_AFTER};

type Tcp = tcp::tokio::Transport;

/// TCP without Nagle's algorithm, with hedged dials, or with dials through a gateway.
pub(super) struct HedgedTcp(Tcp, Option<SocketAddr>);

impl HedgedTcp {
    pub(super) fn new(gateway: Option<SocketAddr>) -> Self {
        Self(plain_tcp(), gateway)
    }
}

impl Transport for HedgedTcp {
    type Output = <Tcp as Transport>::Output;
    type Error = io::Error;
    type ListenerUpgrade = <Tcp as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<Self::Output>>;

    fn dial(
        &mut self,
        address: Multiaddr,
        opts: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        if let Some((gateway, target)) = self.1.zip(gateway::target_of(&address)) {
            return Ok(gateway::dial(gateway, target).boxed());
        }
        let first = self.0.dial(address.clone(), opts)?;
        // With a separate transport, the second socket is created only when it is needed.
        let second = move || plain_tcp().dial(address, opts).ok();
        Ok(hedge(first, second).boxed())
    }

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.0.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.remove_listener(id)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut self.0).poll(cx)
    }
}

fn plain_tcp() -> Tcp {
    Tcp::new(tcp::Config::default().nodelay(true))
}

/// Returns the earlier result of two attempts. The second one is started only if the first takes long,
/// and counts only if the peer has answered it.
async fn hedge<T, F: Future<Output = io::Result<T>>>(
    first: F,
    start_second: impl FnOnce() -> Option<F>,
) -> io::Result<T> {
    let mut first = pin!(first);
    if let Ok(result) = tokio::time::timeout(SECOND_REQUEST_AFTER, &mut first).await {
        return result;
    }
    let second = async { Some(start_second()?.await).filter(is_answer) };
    tokio::select! {
        biased;
        result = first => result,
        Some(result) = second => result,
    }
}

/// Other errors, such as a lack of free ports, say nothing about the first attempt.
fn is_answer<T>(result: &io::Result<T>) -> bool {
    result.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{self, AddrNotAvailable, ConnectionRefused};
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    type Outcome = Result<&'static str, ErrorKind>;

    async fn attempt((outcome, ms): (Outcome, u64)) -> io::Result<&'static str> {
        sleep(Duration::from_millis(ms)).await;
        Ok(outcome?)
    }

    /// Returns the outcome of a dial whose first attempt succeeds after `first_ms`, and its duration.
    async fn dial(first_ms: u64, second: Option<(Outcome, u64)>) -> (Outcome, u128) {
        let start = Instant::now();
        let result = hedge(attempt((Ok("first"), first_ms)), || second.map(attempt)).await;
        (result.map_err(|error| error.kind()), start.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_request_replaces_a_lost_one() {
        for answer in [Ok("second"), Err(ConnectionRefused)] {
            assert_eq!(dial(1_000, Some((answer, 1))).await, (answer, 51));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_first_request_counts_if_the_second_is_later_or_fails_locally() {
        for second in [Some((Ok("second"), 80)), Some((Err(AddrNotAvailable), 0)), None] {
            assert_eq!(dial(80, second).await, (Ok("first"), 80));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn there_is_no_second_request_after_a_quick_answer() {
        assert_eq!(dial(49, Some((Ok("second"), 0))).await, (Ok("first"), 49));
    }
}
