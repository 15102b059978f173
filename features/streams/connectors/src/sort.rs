//! Sorts the records of a source that ends, by merging sorted runs from a temporary file.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use mobula_actors::Fault;
use serde::{Deserialize, Serialize};

use crate::{
    FETCH_BYTES, Fetched, Locator, Outcome, Reader, Record, Rest, foreign_position, replaced,
};

/// Merging holds one block of each run.
const BLOCK_BYTES: usize = 64 << 10;

/// Takes all records of a source, and becomes a reader that returns them by time and offset.
///
/// Bad records have no time. They are spread evenly, so that no stretch has more than their overall share.
#[derive(Debug)]
pub struct Sorter {
    good: Pile,
    bad: Pile,
    run_bytes: usize,
    place: Place,
}

/// A position. Journals store it as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Place {
    taken: u64,
    records: u64,
    /// Covers the content, offset and time of all good records.
    checksum: u32,
}

struct Sorted {
    sorter: Sorter,
    /// The reader from which the records came, which knows where they are.
    origin: Option<Box<dyn Reader>>,
}

/// A time and an offset.
type Key = (i64, u64);

/// Records that are first all added, and then all taken. Each is encoded as its key, whether it is
/// readable, a length, and its content or the reason.
#[derive(Debug, Default)]
struct Pile {
    count: u64,
    unsorted: Vec<u8>,
    index: Vec<(Key, Range<usize>)>,
    file: Option<File>,
    runs: Vec<Run>,
    /// The next key of each run, with the number of that run.
    heads: BinaryHeap<Reverse<(Key, usize)>>,
}

#[derive(Debug, Default)]
struct Run {
    block: Bytes,
    /// The start and length of its further blocks in the file.
    blocks: VecDeque<(u64, usize)>,
}

impl Sorter {
    /// Creates a sorter that holds about `run_bytes` in memory, and 64 KiB for each such run on disk.
    pub fn new(run_bytes: usize) -> Self {
        Self { good: Pile::default(), bad: Pile::default(), run_bytes, place: Place::default() }
    }

    /// Returns a reader without records if the position is at the end, which needs no sorting.
    pub fn ended(position: &str) -> Option<Box<dyn Reader>> {
        let place =
            serde_json::from_str(position).ok().filter(|it: &Place| it.taken == it.records)?;
        Some(Box::new(Sorted { sorter: Self { place, ..Self::new(0) }, origin: None }))
    }

    /// Adds a record, which is bad if it has no time. This fails if the temporary file cannot be written.
    pub fn add(&mut self, record: &Record) -> Result<(), Fault> {
        let pile = if record.time.is_some() { &mut self.good } else { &mut self.bad };
        let encoded = pile.push(record);
        if record.time.is_some() {
            self.place.checksum = self.place.checksum.wrapping_add(crc32fast::hash(encoded));
        }
        self.place.records += 1;
        if pile.unsorted.len() + size_of_val(&pile.index[..]) >= self.run_bytes {
            pile.spill().map_err(failed)?;
        }
        Ok(())
    }

    /// Returns the records after a position. This fails if that was taken from other records.
    pub fn finish(
        mut self,
        origin: Box<dyn Reader>,
        position: Option<&str>,
    ) -> Result<Box<dyn Reader>, Fault> {
        self.good.spill().and_then(|()| self.bad.spill()).map_err(failed)?;
        if let Some(position) = position {
            let stored: Place = serde_json::from_str(position).map_err(|_| foreign_position())?;
            if (stored.records, stored.checksum) != (self.place.records, self.place.checksum) {
                return Err(replaced(&format!(
                    "its records or their times have changed since the stream began ({} then, {} now): restore them, or use `lookup` for a table that changes",
                    stored.records, self.place.records
                )));
            }
            while self.place.taken < stored.taken && self.take()?.is_some() {}
        }
        Ok(Box::new(Sorted { sorter: self, origin: Some(origin) }))
    }

    fn take(&mut self) -> Result<Option<Record>, Fault> {
        let Place { taken, records, .. } = self.place;
        if taken == records {
            return Ok(None);
        }
        self.place.taken += 1;
        let bad_among =
            |first| u128::from(first) * u128::from(self.bad.count) / u128::from(records);
        let is_bad = bad_among(taken + 1) > bad_among(taken);
        if is_bad { self.bad.pop() } else { self.good.pop() }.map_err(failed)
    }
}

impl Reader for Sorted {
    fn fetch(&mut self, _: u32, limit: usize) -> Outcome<'_, Fetched> {
        Box::pin(async move {
            let (mut records, mut bytes) = (Vec::new(), 0);
            while records.len() < limit
                && bytes < FETCH_BYTES
                && let Some(record) = self.sorter.take()?
            {
                bytes += record.value.as_ref().map_or(0, Bytes::len);
                records.push(record);
            }
            let place = &self.sorter.place;
            let lag = place.records - place.taken;
            let rest = if lag == 0 { Rest::Finished } else { Rest::More };
            Ok(Fetched { records, position: serde_json::to_string(place)?, rest, lag })
        })
    }

    fn take_warnings(&mut self) -> Vec<String> {
        self.origin.as_mut().map_or_default(|origin| origin.take_warnings())
    }

    fn locator(&self) -> Locator {
        match &self.origin {
            Some(origin) => origin.locator(),
            None => Arc::new(|_, offset| format!("record {offset} of all files together")),
        }
    }
}

impl Pile {
    /// Returns the encoded record.
    fn push(&mut self, record: &Record) -> &[u8] {
        let (start, time) = (self.unsorted.len(), record.time.unwrap_or(0));
        let content = record.value.as_deref().unwrap_or_else(String::as_bytes);
        self.unsorted.put_i64_le(time);
        self.unsorted.put_u64_le(record.offset);
        self.unsorted.put_u8(record.value.is_ok().into());
        self.unsorted.put_u64_le(content.len() as u64);
        self.unsorted.put_slice(content);
        self.index.push(((time, record.offset), start..self.unsorted.len()));
        self.count += 1;
        &self.unsorted[start..]
    }

    /// Writes the unsorted records as a run.
    fn spill(&mut self) -> io::Result<()> {
        let unsorted = std::mem::take(&mut self.unsorted);
        let mut index = std::mem::take(&mut self.index);
        index.sort_unstable_by_key(|(key, _)| *key);
        let Some((first, _)) = index.first() else { return Ok(()) };
        let file = self.file.take().map_or_else(tempfile::tempfile, Ok)?;
        let (file, mut run, mut block) = (self.file.insert(file), Run::default(), Vec::new());
        for (number, (_, place)) in (1..).zip(&index) {
            block.extend_from_slice(&unsorted[place.clone()]);
            if block.len() >= BLOCK_BYTES || number == index.len() {
                run.blocks.push_back((file.stream_position()?, block.len()));
                file.write_all(&block)?;
                block.clear();
            }
        }
        self.heads.push(Reverse((*first, self.runs.len())));
        self.runs.push(run);
        Ok(())
    }

    fn pop(&mut self) -> io::Result<Option<Record>> {
        let (Some(Reverse(((_, offset), number))), Some(file)) = (self.heads.pop(), &mut self.file)
        else {
            return Ok(None);
        };
        let block = self.runs[number].block(file)?;
        block.advance(size_of::<Key>());
        let (is_readable, length) = (block.get_u8() == 1, block.get_u64_le());
        let content = block.split_to(length as usize);
        let mut rest = &self.runs[number].block(file)?[..];
        if !rest.is_empty() {
            self.heads.push(Reverse(((rest.get_i64_le(), rest.get_u64_le()), number)));
        } else if self.heads.is_empty() {
            // The stream may continue with live events for a long time.
            (self.file, self.runs) = (None, Vec::new());
        }
        let value =
            if is_readable { Ok(content) } else { Err(String::from_utf8_lossy(&content).into()) };
        Ok(Some(Record { offset, time: None, value }))
    }
}

impl Run {
    /// Returns the next records, which are none only at the end of the run.
    fn block(&mut self, file: &mut File) -> io::Result<&mut Bytes> {
        if self.block.is_empty()
            && let Some((start, length)) = self.blocks.pop_front()
        {
            let mut block = vec![0; length];
            file.seek(SeekFrom::Start(start))?;
            file.read_exact(&mut block)?;
            self.block = block.into();
        }
        Ok(&mut self.block)
    }
}

fn failed(error: io::Error) -> Fault {
    Fault::permanent(format!(
        "it cannot be sorted in {}: {error}; set TMPDIR to a folder with room for all records",
        std::env::temp_dir().display()
    ))
}
