//! A lane of a connection: one substream, with a reader and a writer.

mod reader;
mod writer;

pub(super) use self::reader::{Incoming, Reader};
pub(super) use self::writer::Writer;
use super::message::Lane;

impl Lane {
    /// Its number in a frame.
    pub(super) fn wire(self) -> u16 {
        match self {
            Self::Control => 1,
            Self::Call => 2,
            Self::Bulk => 3,
        }
    }

    /// Its name when a substream is negotiated.
    pub(super) fn protocol(self) -> &'static str {
        match self {
            Self::Control => "/mobula/control",
            Self::Call => "/mobula/call",
            Self::Bulk => "/mobula/bulk",
        }
    }
}

/// One lane of one connection.
#[derive(Debug)]
pub(super) struct Io<S> {
    pub(super) stream: S,
    pub(super) reader: Reader,
    pub(super) writer: Writer,
}
