//! The sources and sinks for files and PostgreSQL. Their reference is `docs/reference/connectors.md`.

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
    /// where `9` comes before `10`. Hidden and temporary files are left out, and a warning names the files
    /// that may have been meant. `NaN` is read as null.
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

    /// Sorts JSON lines by the [`time`](Self::time) of their events first, so that none is late. This needs
    /// room for all of them in the temporary folder. It is a mistake for a source that never ends.
    pub fn sorted(mut self) -> Self {
        for origin in self.origins.iter_mut().filter(|it| it.layout == Layout::Log) {
            origin.layout = Layout::Unsorted;
        }
        self
    }

    /// Reads the rows of a Parquet file, a folder or a pattern, [`sorted`](Self::sorted) by their
    /// [`time`](Self::time). Unless it is [`typed`](Self::typed), timestamps and dates are Unix milliseconds.
    /// The [`option`](Self::option) `columns` selects some, as in `card,time`. A warning names the files of a
    /// folder that are left out.
    #[cfg(feature = "tables")]
    pub fn parquet(path: impl AsRef<Path>) -> Self {
        Self::new(mobula_connectors::TableInput::parquet(path.as_ref())).sorted()
    }

    /// Like [`parquet`](Self::parquet), for tables of text. What is not stated is detected: the options are
    /// `header`, `names`, `separator`, `quote`, `decimal`, `missing`, `encoding`, `skip_lines`, `trim`,
    /// `keep_text` and `types`, as in `card:text,amount:float`. A row that cannot be read is a bad record.
    ///
    /// The stream is stuck if a file is not UTF-8, and has neither a byte-order mark nor a stated `encoding`.
    #[cfg(feature = "tables")]
    pub fn csv(path: impl AsRef<Path>) -> Self {
        Self::new(mobula_connectors::TableInput::csv(path.as_ref())).sorted()
    }

    /// Reads the rows of a table or a view for a [`lookup`](Self::lookup). It is a mistake anywhere else. The
    /// [`option`](Self::option) `refresh` says after how many seconds it is read again (default 60).
    #[cfg(feature = "postgres")]
    pub fn postgres(url: &str, table: &str) -> Self {
        Self::new(mobula_connectors::PostgresInput::new(url, table))
    }
}

impl<T: Wire> Sink<T> {
    /// Publishes a file of JSON lines in a folder at each checkpoint that has output. The stream is stuck
    /// if the folder has the files of another stream or of an earlier [`run`](crate::Stream::run).
    pub fn json_lines(folder: impl AsRef<Path>) -> Self {
        Self::new(FileOutput::json_lines(folder.as_ref()))
    }

    /// Like [`json_lines`](Self::json_lines), with a Parquet column for each field. A file has the columns of
    /// the file before it, widened if its values need that. The earlier files are then rewritten, or a warning
    /// says why they are not. The [`option`](Self::option) `types` fixes the columns, as in
    /// `score:float,time:timestamp`. The stream is stuck if no type holds all values of a column.
    #[cfg(feature = "tables")]
    pub fn parquet(folder: impl AsRef<Path>) -> Self {
        Self::new(FileOutput::parquet(folder.as_ref()))
    }

    /// Inserts each event once into an existing table, with each field in the column of its name. A number
    /// in a column of timestamps means Unix milliseconds, and a column without a zone gets times in UTC. The
    /// stream is stuck if the table refuses a row.
    ///
    /// The URL has the same form as for a journal. The sink creates the table `mobula_output` for its progress.
    #[cfg(feature = "postgres")]
    pub fn postgres(url: &str, table: &str) -> Self {
        Self::new(mobula_connectors::PostgresOutput::new(url, table))
    }

    /// Updates the row that has the same values in these columns, if there is one. They need a unique index.
    /// The row of a result that a declared stage retracts is deleted. It is a mistake for other sinks than
    /// PostgreSQL.
    ///
    /// # Examples
    /// ```
    /// # use mobula_streams::Sink;
    /// # type Score = std::collections::HashMap<String, f64>;
    /// let latest = Sink::<Score>::postgres("postgresql://localhost/shop", "scores").upsert(["card"]);
    /// ```
    #[cfg(feature = "postgres")]
    pub fn upsert(self, columns: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let columns: Vec<_> = columns.into_iter().map(|it| it.as_ref().to_owned()).collect();
        self.option("upsert", &columns.join(","))
    }

    /// Like [`upsert`](Self::upsert), with the columns of the table's primary key. The stream is stuck if the table
    /// has none.
    #[cfg(feature = "postgres")]
    pub fn upsert_by_primary_key(self) -> Self {
        self.option("primary_key", "true")
    }
}
