//! Callers that repeat each request until it is answered, and their own record of what the keys must have.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use futures::future::join_all;
use mobula_keyed::{CallOnce, CallOnceError, KeyedNode};
use mobula_node::Node;
use tokio::time::sleep;

use super::purse::{Purse, PurseMethods, contents, reminders};
use crate::support::eventually;

const CALLERS: u64 = 3;
/// The key to which all callers add. Each other key has a single caller, which can therefore predict its answers.
const SHARED: &str = "shared";
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Ledger<'a> {
    /// Returns the nodes through which a request can be sent now.
    nodes: Box<dyn Fn() -> Vec<Node> + 'a>,
    /// The time after which a key sleeps. Pauses and reminders are up to a few times as long.
    idle: Duration,
    seed: u64,
    draws: Cell<u64>,
    expected: RefCell<BTreeMap<String, Expected>>,
    answered: RefCell<Vec<(Request, u64)>>,
}

#[derive(Clone, Default)]
struct Expected {
    cents: u64,
    notes: BTreeSet<String>,
}

#[derive(Clone, Debug)]
struct Request {
    key: String,
    id: String,
    change: Change,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Add(u64),
    /// A reminder makes a note of the id of the request.
    NoteLater(Duration),
    Close,
}

impl<'a> Ledger<'a> {
    pub(super) fn new(seed: u64, idle: Duration, nodes: impl Fn() -> Vec<Node> + 'a) -> Self {
        let (draws, expected, answered) = Default::default();
        Self { nodes: Box::new(nodes), idle, seed, draws, expected, answered }
    }

    /// Lets the callers work until `faults` has ended and their last requests are answered.
    pub(super) async fn call_during(&self, faults: impl Future<Output = ()>) {
        let is_over = Cell::new(false);
        let callers = join_all((0..CALLERS).map(async |caller| {
            while !is_over.get() {
                self.take_turn(format!("caller {caller}")).await;
                sleep(self.idle * self.draw(6) as u32 / 4).await;
            }
        }));
        let faults = async {
            Box::pin(faults).await;
            is_over.set(true);
        };
        tokio::join!(callers, faults);
    }

    /// Waits until the callers have had so many further answers.
    pub(super) async fn progress(&self, answers: usize) {
        let wanted = self.answered.borrow().len() + answers;
        eventually(async || self.answered.borrow().len() >= wanted).await;
    }

    /// Compares all keys with the record, and repeats all requests.
    pub(super) async fn audit(&self) {
        let (expected, answered) = (self.expected.borrow().clone(), self.answered.borrow().clone());
        // No key is called before its reminders are through, so they have to wake it themselves.
        for key in expected.keys() {
            eventually(async || match reminders(&self.node().unwrap(), key).await {
                waiting if waiting.is_empty() => Ok(()),
                waiting => Err(format!("{key} still has the reminders {waiting:?}")),
            })
            .await;
        }
        join_all(answered.iter().map(|(request, answer)| self.repeat(request, *answer))).await;
        for (key, expected) in expected {
            let mut found = contents(&self.node().unwrap(), &key).await;
            found.notes.sort();
            let expected = (expected.cents, Vec::from_iter(expected.notes));
            assert_eq!((found.cents, found.notes), expected, "{key}");
        }
        let of_shared = answered.iter().filter(|(request, _)| request.key == SHARED);
        let mut totals = Vec::from_iter(of_shared.map(|(_, total)| *total));
        totals.sort_unstable();
        assert_eq!(totals, Vec::from_iter(1..=totals.len() as u64));
    }

    async fn take_turn(&self, own: String) {
        let id = format!("request {}", self.draws.get());
        let later = Change::NoteLater(self.idle * self.draw(8) as u32);
        let (key, change) = match self.draw(10) {
            0..=2 => (own, Change::Add(1 + self.draw(1_000))),
            3 => (own, later),
            4 => (own, Change::Close),
            5 => (format!("only for {id}"), later),
            6 | 7 => (SHARED.into(), Change::Add(1)),
            _ => return self.repeat_any().await,
        };
        if let Change::Close = change {
            self.check_notes(&key, &format!("before {id}")).await;
        }
        let request = Request { key, id, change };
        let answer = self.send(&request).await;
        self.record(request, answer);
    }

    fn record(&self, request: Request, answer: u64) {
        let mut keys = self.expected.borrow_mut();
        let expected = keys.entry(request.key.clone()).or_default();
        match request.change {
            Change::Add(cents) => expected.cents += cents,
            Change::NoteLater(_) => assert!(expected.notes.insert(request.id.clone())),
            Change::Close => {}
        }
        assert!(
            request.key == SHARED || answer == expected.cents,
            "{request:?} got {answer}, not {}",
            expected.cents
        );
        if let Change::Close = request.change {
            *expected = Expected::default();
        }
        self.answered.borrow_mut().push((request, answer));
    }

    /// A deletion would hide that a reminder has counted twice, or has outlived the deletion before.
    async fn check_notes(&self, key: &str, id: &str) {
        let read = async |purse: Node| {
            purse.keyed::<Purse>(key).contents().call_once(id).timeout(ATTEMPT_TIMEOUT).await
        };
        let found = self.until_answered(read).await;
        let mut allowed = self.expected.borrow().get(key).cloned().unwrap_or_default().notes;
        assert!(found.notes.iter().all(|note| allowed.remove(note)), "{found:?}");
    }

    async fn repeat_any(&self) {
        let place = self.draw(self.answered.borrow().len().max(1) as u64) as usize;
        let Some((request, answer)) = self.answered.borrow().get(place).cloned() else { return };
        self.repeat(&request, answer).await;
    }

    async fn repeat(&self, request: &Request, answer: u64) {
        assert_eq!(self.send(request).await, answer, "the repeat of {request:?}");
    }

    async fn send(&self, Request { key, id, change }: &Request) -> u64 {
        self.until_answered(async |node| {
            let purse = node.keyed::<Purse>(key);
            let call = match *change {
                Change::Add(cents) => purse.add(cents),
                Change::NoteLater(delay) => purse.note_later(id.clone(), delay),
                Change::Close => purse.close(),
            };
            call.call_once(id.as_str()).timeout(ATTEMPT_TIMEOUT).await
        })
        .await
    }

    async fn until_answered<T>(&self, call: impl AsyncFn(Node) -> Result<T, CallOnceError>) -> T {
        eventually(async || match call(self.node().ok_or("no node runs")?).await {
            Ok(answer) => Ok(answer),
            Err(CallOnceError::Call(error)) => Err(error.to_string()),
            Err(error) => panic!("a request has failed: {error}"),
        })
        .await
    }

    fn node(&self) -> Option<Node> {
        let nodes = (self.nodes)();
        nodes.get(self.draw(nodes.len().max(1) as u64) as usize).cloned()
    }

    /// Returns a number below `end` that follows from the seed.
    fn draw(&self, end: u64) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.seed, self.draws.replace(self.draws.get() + 1)).hash(&mut hasher);
        hasher.finish() % end
    }
}
