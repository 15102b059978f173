//! The texts by which the function of a sink recognises a result that it has had.

use super::{Cause, Stamp};

impl Stamp {
    /// Returns a text that no other event at the same place of the stream has (SQ-2). `format!` would be
    /// slower than most handlers.
    pub(crate) fn id(&self, stream: &str) -> String {
        let mut id = Id::new(stream);
        match self.partition() {
            Some(from) => id.extend([from.source, from.number]),
            None => id.extend([-1].into_iter().chain(self.key().iter().map(|it| i32::from(*it)))),
        }
        let last = if self.partition().is_some() { self.offset } else { self.due() as u64 };
        let mut id = id.end(last);
        if let Some(trace) = self.trace.as_ref().filter(|trace| trace.branch != 0) {
            id.extend(["-", itoa::Buffer::new().format(trace.branch)]);
        }
        id
    }

    /// Returns the id that the event had before version 3 of the format, for rounds from that time.
    pub(crate) fn former_id(&self, stream: &str) -> String {
        let (first, second, last) = match self.cause {
            Cause::Timer(stage) | Cause::Closing(stage) => {
                (-1, i32::from(stage.abs()), self.due() as u64)
            }
            Cause::Record(from) => (from.source.into(), from.number.into(), self.offset),
        };
        let mut id = Id::new(stream);
        id.extend([first, second].into_iter().chain(self.path().iter().map(|it| i32::from(*it))));
        id.end(last)
    }
}

/// The name of a stream and some numbers with dots between them.
struct Id(String);

impl Id {
    fn new(stream: &str) -> Self {
        let mut text = String::with_capacity(stream.len() + 32);
        text.extend([stream, "/"]);
        Self(text)
    }

    fn extend(&mut self, numbers: impl IntoIterator<Item: itoa::Integer>) {
        for number in numbers {
            self.0.extend([itoa::Buffer::new().format(number), "."]);
        }
    }

    fn end(self, number: u64) -> String {
        self.0 + itoa::Buffer::new().format(number)
    }
}
