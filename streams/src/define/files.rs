//! The sources and sinks for files and PostgreSQL. Their reference is `docs/streams-files.md`.

use std::path::Path;

use mobula_actors::Wire;
use mobula_connectors::{FileOutput, LinesInput};

use super::{Sink, Source};
use crate::graph::Layout;

/// Sources that read files. Every node of the stream must have their paths.
///
/// # Examples
/// ```
/// use mobula_streams::{Sink, Source};
///
/// let live = Source::<u64>::json_lines("inbox/").follow().archive("archive/");
/// let again = Source::<u64>::archived("archive/").write(Sink::json_lines("out/"));
/// ```
impl<T: Wire> Source<T> {
    /// Reads an event from each line of a file, or of the files in a folder in the order of their names,
    /// where `9` comes before `10`. Hidden and temporary files are left out.
    ///
    /// The stream is stuck if a file is not text in UTF-8, is truncated or replaced, or if lines appear
    /// before the place that it has reached.
    pub fn json_lines(path: impl AsRef<Path>) -> Self {
        Self::new(LinesInput::new(path.as_ref()))
    }

    /// Waits for further lines and files instead of ending. A line without its end waits until that or a
    /// later file is there. It is a mistake for other sources than JSON lines and archives.
    pub fn follow(self) -> Self {
        self.option("follow", "true")
    }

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

impl<T: Wire> Sink<T> {
    /// Publishes a file of JSON lines in a folder at each checkpoint that has output. The stream is stuck
    /// if the folder has the files of another stream or of an earlier [`run`](crate::Stream::run).
    pub fn json_lines(folder: impl AsRef<Path>) -> Self {
        Self::new(FileOutput::json_lines(folder.as_ref()))
    }
}
