//! Answers callers from a history, all of which is committed.

use mobula_actors::Reply;
use serde_bytes::ByteBuf;

use super::history::History;
use super::protocol::{FlowMsg, Outcome, Read, WorkflowError, WorkflowStatus, admit};
use crate::limits::VALUE_BYTES_MAX;
use crate::status::Status;
use crate::time::Millis;

/// What is known about a workflow.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) history: &'a History,
    pub(super) status: Status,
    pub(super) reason: &'a str,
}

/// The callers that wait for the end of a workflow, or for more of its stream.
#[derive(Default)]
pub(super) struct Callers {
    pub(super) watchers: Vec<Reply<Option<Outcome>>>,
    pub(super) readers: Vec<(u64, Reply<Read>)>,
}

impl View<'_> {
    /// Answers at once and changes nothing, so a command must be for a workflow that has ended.
    pub(super) fn answer(self, message: FlowMsg, now: Millis) {
        let Some(input) = self.history.first_input() else {
            return message.refuse(WorkflowError::NotFound);
        };
        match message {
            FlowMsg::Command(command, reply) => {
                reply.send(admit(self.history, &command.received_at(now)));
            }
            FlowMsg::Watch(reply) => reply.send(self.outcome()),
            FlowMsg::Status(reply) => {
                let (reason, output) =
                    (self.reason.to_owned(), self.outcome().and_then(Result::ok));
                reply.send(Ok(WorkflowStatus { status: self.status, reason, output }));
            }
            FlowMsg::Start(start, reply) => {
                reply.send(Ok((*input != start.input).then(|| input.clone())))
            }
            FlowMsg::Input(reply) => reply.send(Ok(input.clone())),
            FlowMsg::Output(offset, reply) => {
                let rest = self.output().and_then(|output| output.get(offset as usize..));
                let part = rest.map(|rest| ByteBuf::from(&rest[..rest.len().min(VALUE_BYTES_MAX)]));
                reply.send(part.ok_or(WorkflowError::NotFound));
            }
            FlowMsg::Read(after, reply) => reply.send(self.read(after)),
        }
    }

    /// Whether a caller of this ended workflow may need several answers in a row.
    pub(super) fn has_several_parts(self) -> bool {
        let is_large = self.output().is_some_and(|output| output.len() > VALUE_BYTES_MAX);
        self.history.end.is_some() && (is_large || self.history.stream.has_several_pages())
    }

    fn output(&self) -> Option<&ByteBuf> {
        self.history.end.as_ref()?.0.as_ref().ok()
    }

    fn outcome(self) -> Option<Outcome> {
        Some(match &self.history.end.as_ref()?.0 {
            Ok(output) if output.len() > VALUE_BYTES_MAX => Ok(ByteBuf::new()),
            result => result.clone().map_err(WorkflowError::from_end),
        })
    }

    fn read(self, after: u64) -> Read {
        self.history.start.as_ref().ok_or(WorkflowError::NotFound)?;
        let (stream, has_ended) = (&self.history.stream, self.history.end.is_some());
        match stream.end() + u64::from(has_ended) {
            last if after > last => Err(WorkflowError::Invalid(format!(
                "the stream has only reached the position {last}, so {after} is that of another one"
            ))),
            last if after == last && has_ended => Ok(None),
            _ => Ok(Some(stream.page(after, has_ended.then_some(self.status)))),
        }
    }
}

impl Callers {
    pub(super) fn is_empty(&self) -> bool {
        self.watchers.is_empty() && self.readers.is_empty()
    }

    /// Answers the readers for which there is something new.
    pub(super) fn publish(&mut self, view: View<'_>) {
        for (after, reply) in std::mem::take(&mut self.readers) {
            match view.read(after) {
                Ok(Some(page)) if page.is_empty() => self.readers.push((after, reply)),
                answer => reply.send(answer),
            }
        }
    }

    /// Tells all callers to ask again, if they are still interested.
    pub(super) fn dismiss(&mut self) {
        self.watchers.drain(..).for_each(|watcher| watcher.send(None));
        self.readers.drain(..).for_each(|(_, reader)| reader.send(Ok(Some(Vec::new()))));
    }

    /// Answers all callers of a workflow that leaves memory. `stuck` is the reason, if it is stuck.
    pub(super) fn conclude(&mut self, view: View<'_>, stuck: Option<&str>) {
        let stuck = stuck.map(|reason| WorkflowError::Stuck(reason.to_owned()));
        let error =
            stuck.or_else(|| view.history.start.is_none().then_some(WorkflowError::NotFound));
        let outcome = view.outcome().or_else(|| error.clone().map(Err));
        self.watchers.drain(..).for_each(|watcher| watcher.send(outcome.clone()));
        if let Some(error) = error {
            self.readers.drain(..).for_each(|(_, reader)| reader.send(Err(error.clone())));
        }
        self.dismiss();
    }
}
