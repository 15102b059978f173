//! Writes the input of a stream to an archive, and reads it again.

use std::path::Path;

use mobula_actors::Wire;
use mobula_connectors::{FileOutput, LinesInput};

use super::Source;
use crate::graph::Layout;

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
    /// [`time`](Self::time) says.
    pub fn archived(folder: impl AsRef<Path>) -> Self {
        Self::with_layout(Box::new(LinesInput::new(folder.as_ref())), Layout::Archive)
    }
}
