//! Writes the input of a stream to an archive, and reads that or its dead letters again.

use std::path::Path;

use mobula_actors::Wire;
use mobula_connectors::FileOutput;

use super::Source;
use crate::graph::Layout;
use crate::kept::{Content, KeptInput};

impl<T: Wire> Source<T> {
    /// Copies the records to a folder, in the order and with the times in which they are handled. Call it
    /// once, after `merge` and `then`.
    pub fn archive(mut self, folder: impl AsRef<Path>) -> Self {
        if self.archive.replace(Box::new(FileOutput::json_lines(folder.as_ref()))).is_some() {
            self.mistakes.push("a stream has only one archive".into());
        }
        self
    }

    /// Reads what [`archive`](Self::archive) has written. The events have their archived times, whatever
    /// [`time`](Self::time) says. The [`option`](Self::option) `source` selects the records of one of the
    /// merged sources by its name, such as `kafka:users`.
    pub fn archived(folder: impl AsRef<Path>) -> Self {
        Self::with_layout(
            Box::new(KeptInput::new(folder.as_ref(), Content::Archive)),
            Layout::Archive,
        )
    }

    /// Reads the records that [`bad`](crate::Stream::bad) or [`late`](crate::Stream::late) has written to a
    /// folder of JSON lines, as their sources had them. Merge it into the corrected stream to send them again.
    /// It has the option `source`, like [`archived`](Self::archived). A [rewind](crate::StreamRef::rewind) skips
    /// the letters that are there, since it reads their records from their sources again.
    pub fn dead_letters(folder: impl AsRef<Path>) -> Self {
        Self::new(KeptInput::new(folder.as_ref(), Content::DeadLetters))
    }
}
