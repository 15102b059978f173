//! A TCP transport that sends a second connection request if the first one is not answered soon.
//!
//! TCP repeats a lost request only after a second. Linux occasionally drops one that arrives while the
//! listener is closing, which is just when the neighbours of a crashed node dial it, and they declare it
//! dead only after all of them were refused.

use std::{
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
};

use futures::{FutureExt, future::BoxFuture};
use libp2p::{
    Multiaddr, Transport, TransportError,
    core::transport::{DialOpts, ListenerId, TransportEvent},
    tcp,
};

use super::limits::SECOND_REQUEST_AFTER;

type Tcp = tcp::tokio::Transport;

/// TCP without Nagle's algorithm, with hedged dials.
pub(super) struct HedgedTcp(Tcp);

impl HedgedTcp {
    pub(super) fn new() -> Self {
        Self(plain_tcp())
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
        let first = self.0.dial(address.clone(), opts)?;
        // A transport of its own, so that the second socket is created only when it is needed.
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

/// Returns the earlier result of two attempts. The second one is started only if the first takes long.
async fn hedge<F: Future>(first: F, start_second: impl FnOnce() -> Option<F>) -> F::Output {
    let mut first = pin!(first);
    if let Ok(result) = tokio::time::timeout(SECOND_REQUEST_AFTER, &mut first).await {
        return result;
    }
    let Some(second) = start_second() else { return first.await };
    tokio::select! {
        biased;
        result = first => result,
        result = second => result,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    /// Returns the name of the attempt that won, and when.
    async fn race(first_ms: u64, second_ms: Option<u64>) -> (&'static str, u128) {
        let attempt = |name, ms| sleep(Duration::from_millis(ms)).map(move |()| name);
        let start = Instant::now();
        let second = || second_ms.map(|ms| attempt("second", ms));
        (hedge(attempt("first", first_ms), second).await, start.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_request_replaces_a_lost_one() {
        assert_eq!(race(1_000, Some(1)).await, ("second", 51));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_first_request_still_counts() {
        assert_eq!(race(80, Some(80)).await, ("first", 80));
        assert_eq!(race(80, None).await, ("first", 80));
    }

    #[tokio::test(start_paused = true)]
    async fn there_is_no_second_request_after_a_quick_answer() {
        hedge(sleep(Duration::from_millis(49)), || panic!("a second request was made")).await;
    }
}
