//! Clients that repeat each request with its key until it is answered, and note the answers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use mobula::testing::eventually;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::nodes::NODES;

/// Each has one customer, who alone pays from it and blocks it.
pub(crate) const CARDS: [&str; 6] = ["anna", "ben", "carl", "dora", "emil", "fay"];
const OPENING_CENTS: i64 = 100_000_000;
/// A payout of this much needs an approval.
const LARGE_CENTS: i64 = 10_000;
/// After this time, a client gives up and tries another node.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Customers {
    nodes: [SocketAddr; NODES],
    keys: AtomicU64,
    requests: AtomicU64,
    is_closed: AtomicBool,
    pub(crate) ledger: Mutex<Ledger>,
}

/// What the answers say.
#[derive(Clone, Default)]
pub(crate) struct Ledger {
    /// Without payouts.
    pub(crate) cents: BTreeMap<&'static str, i64>,
    /// The card and the amount, by the id of the payout.
    pub(crate) payouts: BTreeMap<String, (&'static str, i64)>,
    /// The payouts that nobody has tried to approve, although they need it.
    pub(crate) unapproved: Vec<String>,
    pub(crate) blocked: BTreeMap<&'static str, bool>,
    pub(crate) refusals: usize,
}

impl Customers {
    pub(crate) async fn new(nodes: [SocketAddr; NODES]) -> Self {
        let (keys, requests, is_closed, ledger) = Default::default();
        let customers = Self { nodes, keys, requests, is_closed, ledger };
        for card in CARDS {
            customers.post(&format!("/cards/{card}/top-ups"), json!(OPENING_CENTS)).await;
            customers.ledger.lock().unwrap().cents.insert(card, OPENING_CENTS);
        }
        customers
    }

    /// Each customer has a thread, and continues while the test waits for a program.
    pub(crate) fn shop(self: &Arc<Self>, rng: &mut Rng) -> JoinSet<()> {
        let mut shopping = JoinSet::new();
        for card in CARDS {
            let (customers, mut rng) = (self.clone(), rng.fork());
            shopping.spawn_blocking(move || {
                while !customers.is_closed.load(SeqCst) {
                    Handle::current().block_on(customers.act(card, &mut rng));
                }
            });
        }
        shopping
    }

    pub(crate) async fn leave(&self, shopping: JoinSet<()>) {
        self.is_closed.store(true, SeqCst);
        shopping.join_all().await;
    }

    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(SeqCst)
    }

    /// Waits until so many further requests have been answered.
    pub(crate) async fn progress(&self, requests: u64) {
        let goal = self.requests() + requests;
        eventually(async || self.requests() >= goal).await;
    }

    pub(crate) async fn cancel_while_approving(&self) {
        for card in CARDS {
            let Some(id) = self.pay_out(card, LARGE_CENTS).await else { continue };
            tokio::join!(self.tell(&id, "approve"), self.tell(&id, "cancel"));
        }
    }

    /// Sends a signal or a cancellation. The card starts the workflow a moment after its answer.
    pub(crate) async fn tell(&self, payout: &str, what: &str) {
        let path = format!("/payouts/{payout}/{what}");
        eventually(async || [200, 409].contains(&self.post(&path, Value::Null).await.0)).await;
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        self.insist(&format!("GET {path}"), "").await.1
    }

    async fn act(&self, card: &'static str, rng: &mut Rng) {
        match rng.u8(..10) {
            0 => {
                let is_blocked = rng.u8(..4) == 0;
                self.post(&format!("/cards/{card}/blocked"), json!(is_blocked)).await;
                self.ledger.lock().unwrap().blocked.insert(card, is_blocked);
            }
            1 => drop(self.pay_out(card, rng.i64(1..100)).await),
            2 => {
                let Some(id) = self.pay_out(card, LARGE_CENTS).await else { return };
                match rng.choice(["approve", "approve", "refuse", "cancel", ""]).unwrap() {
                    "approve" => return self.tell(&id, "approve").await,
                    "" => {}
                    other => self.tell(&id, other).await,
                }
                self.ledger.lock().unwrap().unapproved.push(id);
            }
            _ => {
                let (to, cents) = (rng.choice(CARDS).unwrap(), rng.i64(1..1_000));
                if self.pay(&format!("/cards/{card}/transfers"), to, cents).await.is_some() {
                    let mut ledger = self.ledger.lock().unwrap();
                    *ledger.cents.entry(card).or_default() -= cents;
                    *ledger.cents.entry(to).or_default() += cents;
                }
            }
        }
    }

    async fn pay_out(&self, card: &'static str, cents: i64) -> Option<String> {
        let id = self.pay(&format!("/cards/{card}/payouts"), "elsewhere", cents).await?;
        let id = id.as_str().unwrap().to_owned();
        assert_eq!(self.ledger.lock().unwrap().payouts.insert(id.clone(), (card, cents)), None);
        Some(id)
    }

    async fn pay(&self, path: &str, to: &str, cents: i64) -> Option<Value> {
        match self.post(path, json!({"to": to, "cents": cents, "purpose": "a test"})).await {
            (200, answer) => Some(answer),
            (402, _) => {
                self.ledger.lock().unwrap().refusals += 1;
                None
            }
            other => panic!("{path}: {other:?}"),
        }
    }

    /// Some requests are sent twice, as by a client that has missed the answer.
    async fn post(&self, path: &str, body: Value) -> (u16, Value) {
        let key = self.keys.fetch_add(1, SeqCst);
        let (head, body) = (format!("POST {path}\r\nIdempotency-Key: {key}"), body.to_string());
        let answer = self.insist(&head, &body).await;
        if key.is_multiple_of(5) && answer.0 != 404 {
            assert_eq!(self.insist(&head, &body).await, answer, "{head}");
        }
        self.requests.fetch_add(1, SeqCst);
        answer
    }

    async fn insist(&self, head: &str, body: &str) -> (u16, Value) {
        eventually(async || match send(self.nodes[fastrand::usize(..NODES)], head, body).await {
            Some((status, body)) if !(502..=504).contains(&status) => {
                assert!(status < 500, "{head}: {body}");
                Ok((status, serde_json::from_str(&body).unwrap()))
            }
            other => Err(format!("{head}: {other:?}")),
        })
        .await
    }
}

/// Returns the status and the body, or `None` without a whole answer in time.
pub(crate) async fn send(to: SocketAddr, head: &str, body: &str) -> Option<(u16, String)> {
    let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let exchange = async {
        let (mut stream, mut text) = (TcpStream::connect(to).await.ok()?, String::new());
        stream.write_all(request.replacen("\r\n", " HTTP/1.0\r\n", 1).as_bytes()).await.ok()?;
        stream.read_to_string(&mut text).await.ok()?;
        let (head, body) = text.split_once("\r\n\r\n").filter(|(_, body)| !body.is_empty())?;
        Some((head.get(9..12)?.parse().ok()?, body.to_owned()))
    };
    tokio::time::timeout(TIMEOUT, exchange).await.ok()?
}
