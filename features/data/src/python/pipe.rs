//! The named pipe on which a script receives rows and progress. `python/mobula/_data/running.py` reads it.
//!
//! A frame is one byte for its kind, its length in eight bytes, and then its content.

use std::future::poll_fn;
use std::io;
use std::path::Path;

use arrow::array::RecordBatch;
use mobula_actors::Fault;
use tokio::io::Interest;
use tokio::net::unix::pipe::{OpenOptions, Sender};

use crate::run::Event;
use crate::transfer::to_ipc;
use crate::{Progress, RowStream};

pub(super) struct Pipe(Sender);

impl Pipe {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        OpenOptions::new().open_sender(path).map(Self)
    }

    /// Returns when the script has stopped reading.
    pub(super) async fn closed(&self) {
        // A failure to wait means the same.
        let _ = self.0.ready(Interest::ERROR).await;
    }

    pub(super) async fn forward(&self, mut stream: RowStream) -> Result<(), Fault> {
        while let Some(event) = poll_fn(|context| stream.poll_event(context)).await {
            match event? {
                Event::Rows(rows) => self.send_rows(&rows).await?,
                Event::Bad(row) => self.send(b'W', format!("skipped {row}").as_bytes()).await?,
                Event::Note(note) => self.send(b'W', note.as_bytes()).await?,
                Event::Places(_) => {}
            }
        }
        Ok(())
    }

    pub(super) async fn send_rows(&self, rows: &RecordBatch) -> Result<(), Fault> {
        Ok(self.send(b'R', &to_ipc(rows)?).await?)
    }

    pub(super) async fn send_progress(&self, progress: &Progress) -> io::Result<()> {
        let fields =
            serde_json::json!([progress.rows, progress.input_rows, format!("{progress:#}")]);
        self.send(b'P', fields.to_string().as_bytes()).await
    }

    async fn send(&self, kind: u8, content: &[u8]) -> io::Result<()> {
        let header = [&[kind][..], &(content.len() as u64).to_le_bytes()].concat();
        for mut rest in [&header[..], content] {
            while !rest.is_empty() {
                self.0.writable().await?;
                match self.0.try_write(rest) {
                    Err(cause) if cause.kind() == io::ErrorKind::WouldBlock => {}
                    written => rest = &rest[written?..],
                }
            }
        }
        Ok(())
    }
}
