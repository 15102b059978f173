//! Starts and controls workflows from any node.

use std::fmt;
use std::marker::PhantomData;

use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use mobula_actors::{ActorRef, CallError, Lost, Why, Wire};
use mobula_keyed::sharding;
use mobula_node::Node;
use serde::Serialize;
use serde_bytes::ByteBuf;

use super::flow::Workflow;
use super::format::{Amounts, Funds, Start, StreamEvent};
use super::protocol::{
    FlowMsg, Outcome, Read, SentCommand, SentSignal, WorkflowError, WorkflowStatus,
};
use crate::IdempotencyKey;
use crate::codec::{Name, decode, encode, encode_readable, unique_id};
use crate::inbox::{Asker, Question, SignalOutcome, WorkflowInfo};
use crate::limits::VALUE_BYTES_MAX;
use crate::request;
use crate::runtime::label;
use mobula_keyed::answers::RequestId;

/// A handle of one workflow, from [`DurableNode::workflow`](crate::DurableNode::workflow).
///
/// Requests are repeated for up to 30 s while nodes fail. If the future of a request is dropped, the
/// request may still take effect.
pub struct WorkflowRef<W> {
    client: Client,
    budget: Amounts,
    workflow: PhantomData<fn() -> W>,
}

impl<W: Workflow> WorkflowRef<W> {
    /// Limits what the steps and children of the workflow may [reserve](crate::Flow::reserve) of a
    /// unit in total. It takes effect with [`start`](Self::start).
    #[must_use]
    pub fn budget(mut self, unit: &str, amount: u64) -> Self {
        self.budget.insert(unit.to_owned(), amount);
        self
    }

    /// Starts the workflow and returns once that is on disk. If a workflow with this id exists, it is
    /// left as it is, with its original input, and a warning is logged if that is another.
    ///
    /// # Errors
    /// Fails if the input cannot be stored, or if no host answers.
    pub async fn start(self, input: W::Input) -> Result<Self, WorkflowError> {
        let input = encode_readable(&input)?;
        if !self.start_encoded(input).await? {
            let Name { kind, name } = &self.client.name;
            tracing::warn!(target: "mobula::durable", kind, name, "{}", WorkflowError::IdTaken);
        }
        Ok(self)
    }

    /// Like [`start`](Self::start), but fails if a workflow with this id was started with another input.
    ///
    /// # Errors
    /// Also returns [`WorkflowError::IdTaken`] in that case.
    pub async fn start_exactly(self, input: W::Input) -> Result<Self, WorkflowError> {
        let input = encode_readable(&input)?;
        match self.start_encoded(input).await? {
            true => Ok(self),
            false => Err(WorkflowError::IdTaken),
        }
    }

    /// Returns what the workflow waits for, what it has published, and its warnings. It stays asleep for this.
    ///
    /// # Errors
    /// Fails if the workflow does not exist, or if no node with a journal answers.
    pub async fn info(&self) -> Result<WorkflowInfo, WorkflowError> {
        self.client.info().await
    }

    /// Returns the latest value that the workflow has [published](crate::Flow::publish) under this name.
    ///
    /// # Errors
    /// As for [`info`](Self::info), and if the value is no `T`.
    pub async fn published<T: Wire>(&self, name: &str) -> Result<Option<T>, WorkflowError> {
        Ok(self.client.published(name).await?.map(|value| decode(&value)).transpose()?)
    }

    /// Returns what has become of the signal that was [sent with this key](Self::signal_once).
    ///
    /// # Errors
    /// As for [`info`](Self::info).
    pub async fn signal_outcome(&self, key: &str) -> Result<SignalOutcome, WorkflowError> {
        self.client.signal_outcome(key).await
    }

    /// Stores an addition to the budget of an open workflow, with which steps that
    /// [wait](crate::Flow::wait_for_budget) go on. Repeats with the same key and amount count once.
    ///
    /// # Errors
    /// As for [`info`](Self::info), if the workflow has ended, or if its budget does not have this unit.
    pub async fn add_budget(
        &self,
        key: &str,
        unit: &str,
        amount: u64,
    ) -> Result<(), WorkflowError> {
        self.client.add_budget(Some(key), Amounts::from([(unit.to_owned(), amount)])).await
    }

    /// Stores a signal, which the workflow receives when it next [waits](crate::Flow::signal) for one
    /// with this name.
    ///
    /// # Errors
    /// Fails if the workflow does not exist or has ended, or if no host answers.
    pub async fn signal(&self, name: &str, value: impl Serialize) -> Result<(), WorkflowError> {
        self.client.signal(None, name, encode(&value)?).await
    }

    /// Like [`signal`](Self::signal), but the workflow gets one signal however often this is called with
    /// the same key. A repeat also succeeds after the workflow has ended.
    ///
    /// # Errors
    /// As for [`signal`](Self::signal), and if the key is invalid or was used for another signal.
    pub async fn signal_once(
        &self,
        key: impl Into<IdempotencyKey>,
        name: &str,
        value: impl Serialize,
    ) -> Result<(), WorkflowError> {
        self.client.signal(Some(key.into()), name, encode(&value)?).await
    }

    /// Returns where the workflow stands, without waiting for its end.
    ///
    /// # Errors
    /// Fails if the workflow does not exist or cannot be read, or if no host answers.
    pub async fn status(&self) -> Result<WorkflowStatus<W::Output>, WorkflowError> {
        let WorkflowStatus { status, reason, output } = self.client.status().await?;
        let output = output.map(|output| decode(&output)).transpose()?;
        Ok(WorkflowStatus { status, reason, output })
    }

    /// Returns the input with which the workflow was started.
    ///
    /// # Errors
    /// As for [`status`](Self::status).
    pub async fn input(&self) -> Result<W::Input, WorkflowError> {
        Ok(decode(&self.client.input().await?)?)
    }

    /// Cancels the workflow and its children. Running steps are dropped; they and all later ones fail
    /// with [`StepError::Cancelled`](crate::StepError::Cancelled). A [`once`](crate::Flow::once) step that has begun runs to its end,
    /// and if it is in doubt, it stays so. The workflow ends as cancelled if it returns that error, and as failed with any other.
    ///
    /// # Errors
    /// Fails if the workflow does not exist, or if no host answers.
    pub async fn cancel(&self) -> Result<(), WorkflowError> {
        self.client.cancel().await
    }

    /// Waits, without a time limit, until the workflow has ended or is stuck.
    ///
    /// # Errors
    /// Returns the reason why there is no output, or that no node hosts the workflow.
    pub async fn result(&self) -> Result<W::Output, WorkflowError> {
        Ok(decode(&self.client.result().await?)?)
    }

    /// Returns the events of the workflow's stream after a position, each with its own. 0 is the beginning.
    /// It waits for what steps [write](crate::StepRun::write), goes on when nodes fail, and ends with the
    /// workflow. A reader that begins after the last position that it has seen misses and repeats nothing.
    ///
    /// # Errors
    /// The stream ends with an error if the workflow does not exist or is stuck, if an item is no `T`, if
    /// the position has not been reached, or if no host answers.
    ///
    /// # Examples
    /// ```
    /// use futures::TryStreamExt;
    /// use mobula_durable::{StreamEvent, Workflow, WorkflowError, WorkflowRef};
    ///
    /// async fn print<W: Workflow>(chat: &WorkflowRef<W>) -> Result<(), WorkflowError> {
    ///     let mut events = chat.read::<String>(0);
    ///     while let Some((_position, event)) = events.try_next().await? {
    ///         match event {
    ///             StreamEvent::Item { value, .. } => print!("{value}"),
    ///             StreamEvent::Retry { .. } => println!(" (starting again)"),
    ///             _ => {}
    ///         }
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn read<T: Wire>(
        &self,
        after: u64,
    ) -> BoxStream<'static, Result<(u64, StreamEvent<T>), WorkflowError>> {
        let events = self.client.events(after).map(|event| {
            let (position, event) = event?;
            Ok((position, decode_event(event)?))
        });
        let until_error = |has_failed: &mut bool, event: Result<_, _>| {
            std::future::ready((!std::mem::replace(has_failed, event.is_err())).then_some(event))
        };
        events.scan(false, until_error).boxed()
    }

    /// Returns whether the workflow has this input.
    async fn start_encoded(&self, input: ByteBuf) -> Result<bool, WorkflowError> {
        let other = self.client.start(input.clone(), self.budget.clone()).await?;
        Ok(other.is_none_or(|other| is_same::<W::Input>(&input, &other)))
    }

    #[track_caller]
    pub(crate) fn new(node: &Node, id: &str) -> Self {
        let client = Client::new(node, W::KIND, id);
        Self { client, budget: Amounts::new(), workflow: PhantomData }
    }
}

impl<W> Clone for WorkflowRef<W> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), budget: self.budget.clone(), workflow: PhantomData }
    }
}

impl<W: Workflow> fmt::Debug for WorkflowRef<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WorkflowRef({})", W::KIND)
    }
}

/// The requests of a [`WorkflowRef`], with encoded values.
#[derive(Clone)]
pub(crate) struct Client {
    actor: ActorRef<FlowMsg>,
    name: Name,
    asker: Asker,
}

impl Client {
    #[track_caller]
    pub(crate) fn new(node: &Node, kind: &str, id: &str) -> Self {
        let actor = sharding::reference::<_, FlowMsg>(node, &label(kind), id, None);
        Self { actor, name: Name::new(kind, id), asker: Asker(node.downgrade()) }
    }

    /// Returns the input of the workflow if that has other bytes.
    pub(crate) async fn start(
        &self,
        input: ByteBuf,
        budget: Amounts,
    ) -> Result<Option<ByteBuf>, WorkflowError> {
        let start = Start::new(input, budget);
        if self.has_lost_host().await {
            return self.store(SentCommand::Start(start)).await;
        }
        let started = request::call(&self.actor, |reply| FlowMsg::Start(start.clone(), reply));
        started.await.map_err(WorkflowError::Call)?
    }

    pub(crate) async fn info(&self) -> Result<WorkflowInfo, WorkflowError> {
        self.asker.ask(&Question::Info(self.name.clone())).await
    }

    pub(crate) async fn published(&self, name: &str) -> Result<Option<ByteBuf>, WorkflowError> {
        self.asker.ask(&Question::Published(self.name.clone(), name.to_owned())).await
    }

    pub(crate) async fn signal_outcome(&self, key: &str) -> Result<SignalOutcome, WorkflowError> {
        self.asker.ask(&Question::SignalOutcome(self.name.clone(), key.to_owned())).await
    }

    pub(crate) async fn add_budget(
        &self,
        key: Option<&str>,
        amounts: Amounts,
    ) -> Result<(), WorkflowError> {
        self.asker.ask(&Question::Fund(self.name.clone(), Funds::new(key, amounts))).await
    }

    pub(crate) async fn signal(
        &self,
        key: Option<IdempotencyKey>,
        name: &str,
        value: ByteBuf,
    ) -> Result<(), WorkflowError> {
        // Python appends the names of classes, which release 0.3.0 did not send with the same signal.
        let mut names = &value[..];
        let names_bytes = rmpv::decode::read_value_ref(&mut names).map_or(0, |_| names.len());
        let (plain, names) = value.split_at(value.len() - names_bytes);
        let request = key.map(|key| key.identify(&[name.as_bytes(), &[0], plain].concat()));
        let id = match request.transpose().map_err(WorkflowError::Invalid)? {
            Some(RequestId { key, fingerprint, .. }) => {
                format!("{key}\0{fingerprint}{}", hashes_of_names(names))
            }
            None => unique_id(),
        };
        let signal = SentCommand::Signal(SentSignal { id, name: name.to_owned(), value });
        if self.has_lost_host().await {
            return self.store(signal).await.map(drop);
        }
        self.command(signal).await
    }

    pub(crate) async fn status(&self) -> Result<WorkflowStatus<ByteBuf>, WorkflowError> {
        let mut status =
            request::call(&self.actor, FlowMsg::Status).await.map_err(WorkflowError::Call)??;
        if let Some(output) = status.output.take() {
            status.output = Some(self.whole(output).await?);
        }
        Ok(status)
    }

    pub(crate) async fn input(&self) -> Outcome {
        request::call(&self.actor, FlowMsg::Input).await.map_err(WorkflowError::Call)?
    }

    pub(crate) async fn cancel(&self) -> Result<(), WorkflowError> {
        self.command(SentCommand::Cancel).await
    }

    pub(crate) async fn result(&self) -> Outcome {
        loop {
            match request::call(&self.actor, FlowMsg::Watch).await {
                Ok(Some(outcome)) => return self.whole(outcome?).await,
                Ok(None)
                | Err(CallError::Unknown(Lost::Deadline) | CallError::Rejected(Why::Expired)) => {}
                Err(error) => return Err(WorkflowError::Call(error)),
            }
        }
    }

    /// Returns the next events after a position, of which there may be none for now.
    pub(crate) async fn read(&self, after: u64) -> Read {
        let read = request::call(&self.actor, |reply| FlowMsg::Read(after, reply));
        read.await.map_err(WorkflowError::Call)?
    }

    fn events(
        &self,
        after: u64,
    ) -> BoxStream<'static, Result<(u64, StreamEvent<ByteBuf>), WorkflowError>> {
        let pages = stream::try_unfold((self.clone(), Some(after)), async |(client, after)| {
            let Some(after) = after else { return Ok(None) };
            let Some(page) = client.read(after).await? else { return Ok(None) };
            let next = match page.last() {
                Some((_, StreamEvent::End(_))) => None,
                last => Some(last.map_or(after, |(position, _)| *position)),
            };
            Ok::<_, WorkflowError>(Some((stream::iter(page).map(Ok), (client, next))))
        });
        pages.try_flatten().boxed()
    }

    /// Fetches an output that was too large for a message, and for which an empty one stands.
    async fn whole(&self, mut output: ByteBuf) -> Outcome {
        let mut has_more = output.is_empty();
        while has_more {
            let offset = output.len() as u64;
            let part = request::call(&self.actor, |reply| FlowMsg::Output(offset, reply));
            let part = part.await.map_err(WorkflowError::Call)??;
            has_more = part.len() == VALUE_BYTES_MAX;
            output.extend_from_slice(&part);
        }
        Ok(output)
    }

    pub(crate) async fn has_lost_host(&self) -> bool {
        self.asker.has_lost_host(&self.name.kind).await
    }

    async fn store(&self, command: SentCommand) -> Result<Option<ByteBuf>, WorkflowError> {
        self.asker.ask(&Question::Store(self.name.clone(), command)).await
    }

    async fn command(&self, command: SentCommand) -> Result<(), WorkflowError> {
        request::call(&self.actor, |reply| FlowMsg::Command(command.clone(), reply))
            .await
            .map_err(WorkflowError::Call)?
    }
}

/// Compares two encoded values of a type. The order of a list counts, unless it is a set that has none.
fn is_same<T: Wire>(asked: &[u8], stored: &[u8]) -> bool {
    /// A set of two comes out in the same order every other time.
    const ROUND_TRIPS: usize = 64;
    let round_trip = |bytes: &[u8]| encode(&decode::<T>(bytes).ok()?).ok();
    // The type may have gained a field since the workflow was started.
    let Some(stored) = round_trip(stored) else { return false };
    let has_no_order =
        || (0..ROUND_TRIPS).any(|_| round_trip(asked).is_some_and(|it| *it != asked));
    *stored == asked || (has_no_order() && unordered(asked) == unordered(&stored))
}

/// Returns a text that is the same for values which differ only in the order of their lists and maps.
fn unordered(mut value: &[u8]) -> Option<String> {
    fn text(value: &rmpv::Value) -> String {
        let mut parts: Vec<_> = match value {
            rmpv::Value::Array(items) => items.iter().map(text).collect(),
            rmpv::Value::Map(entries) => {
                entries.iter().map(|(key, value)| text(key) + &text(value)).collect()
            }
            other => return format!("{other:?}"),
        };
        parts.sort();
        format!("[{}]", parts.join(","))
    }
    rmpv::decode::read_value(&mut value).ok().as_ref().map(text)
}

fn decode_event<T: Wire>(event: StreamEvent<ByteBuf>) -> Result<StreamEvent<T>, WorkflowError> {
    Ok(match event {
        StreamEvent::Item { step, writer, value } => {
            StreamEvent::Item { step, writer, value: decode(&value)? }
        }
        StreamEvent::Retry { writer } => StreamEvent::Retry { writer },
        StreamEvent::Gap => StreamEvent::Gap,
        StreamEvent::End(status) => StreamEvent::End(status),
    })
}

/// Hashes the table that follows a value from Python: first as release 0.5.0 does, and then without the details, in
/// which a repeat may differ. Its entries keep their bytes, since Python does not write the shortest form of a number.
fn hashes_of_names(names: &[u8]) -> String {
    const EMPTY_MAP: u8 = 0x80;
    // The table has so few entries that its header is one byte.
    let Some((_, mut rest)) = names.split_first() else {
        return String::new();
    };
    let mut entries = Vec::new();
    let mut start = rest;
    while let Ok(name) = rmpv::decode::read_value(&mut rest)
        && rmpv::decode::read_value_ref(&mut rest).is_ok()
    {
        entries.push((name, &start[..start.len() - rest.len()]));
        start = rest;
    }
    let hash_without = |entry| {
        entries.retain(|(name, _)| name.as_str() != Some(entry));
        let mut hasher = blake3::Hasher::new();
        hasher.update(&[EMPTY_MAP | entries.len() as u8]);
        for (_, bytes) in &entries {
            hasher.update(bytes);
        }
        format!("{:.16}", hasher.finalize().to_hex().as_str())
    };
    ["derived", "details"].map(hash_without).concat()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn the_order_of_a_list_counts_and_that_of_a_set_does_not() {
        let [asked, reversed, other] =
            [[1, 2], [2, 1], [3, 1]].map(|it: [u16; 2]| encode(&it).unwrap());
        assert!(is_same::<HashSet<u16>>(&asked, &reversed));
        assert!(!is_same::<HashSet<u16>>(&asked, &other));
        assert!(!is_same::<Vec<u16>>(&asked, &reversed));
    }

    #[test]
    fn a_table_of_names_is_hashed_with_the_bytes_that_python_has_written() {
        // Python takes nine bytes for the place 130.
        let classes: &[u8] = b"\xa7classes\x81\xa4Cart\x91\xcf\0\0\0\0\0\0\0\x82";
        let details: &[u8] = b"\xa7details\x91\x92\x81\xa4fold\x01\x91\x01";
        let derived: &[u8] = b"\xa7derived\x81\xaaCart.total\x03";
        let hash = |parts: &[&[u8]]| blake3::hash(&parts.concat()).to_hex()[..16].to_owned();
        assert_eq!(
            hashes_of_names(&[b"\x83", classes, details, derived].concat()),
            hash(&[b"\x82", classes, details]) + &hash(&[b"\x81", classes])
        );
    }
}
