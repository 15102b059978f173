//! Keeps the pieces of a large checkpoint, or of the results of a large round, in a temporary file.
//!
//! Each piece is read when its turn comes, so a stream does not hold its state a second time in memory.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// So many bytes of a spool stay in memory.
const HELD_BYTES: usize = 8 << 20;

/// Makes pieces. Its file is deleted with the last of them.
#[derive(Default)]
pub(crate) struct Spool {
    held_bytes: usize,
    file: Option<Arc<Mutex<File>>>,
}

/// Some bytes, which are stored and sent like any others.
pub(crate) enum Piece {
    Held(Bytes),
    Spooled { file: Arc<Mutex<File>>, start: u64, length: usize },
}

impl Spool {
    /// The piece stays in memory if the file cannot be written.
    pub(crate) fn add(&mut self, bytes: &[u8]) -> Piece {
        if self.held_bytes + bytes.len() > HELD_BYTES
            && let Ok(piece) = self.write(bytes)
        {
            return piece;
        }
        self.held_bytes += bytes.len();
        Piece::Held(Bytes::copy_from_slice(bytes))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<Piece> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(Arc::new(Mutex::new(tempfile::tempfile()?))),
        };
        let mut open = file.lock();
        let start = open.seek(SeekFrom::End(0))?;
        open.write_all(bytes)?;
        Ok(Piece::Spooled { file: file.clone(), start, length: bytes.len() })
    }
}

impl Piece {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Held(bytes) => bytes.len(),
            Self::Spooled { length, .. } => *length,
        }
    }

    /// Returns its bytes, or why its file cannot be read.
    pub(crate) fn read(&self) -> Result<Bytes, String> {
        let (mut file, start) = match self {
            Self::Held(bytes) => return Ok(bytes.clone()),
            Self::Spooled { file, start, .. } => (file.lock(), *start),
        };
        let mut bytes = vec![0; self.len()];
        file.seek(SeekFrom::Start(start))
            .and_then(|_| file.read_exact(&mut bytes))
            .map_err(|error| format!("a temporary file cannot be read: {error}"))?;
        Ok(bytes.into())
    }
}

impl Serialize for Piece {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.read().map_err(serde::ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Piece {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Bytes::deserialize(deserializer).map(Self::Held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_in_the_file_is_stored_like_its_bytes() {
        let contents = [1, 2, 3].map(|byte| Bytes::from(vec![byte; HELD_BYTES / 2 + 1]));
        let mut spool = Spool::default();
        let pieces = contents.each_ref().map(|bytes| spool.add(bytes));
        drop(spool);
        assert!(matches!(pieces, [Piece::Held(_), Piece::Spooled { .. }, Piece::Spooled { .. }]));
        assert!(postcard::to_vec(&pieces) == postcard::to_vec(&contents));
    }
}
