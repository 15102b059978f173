//! The output of a job on one node.

use std::collections::VecDeque;

use super::protocol::{Chunk, Position, Progress};

const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// How much of the end of the output the dashboard shows.
const TAIL_BYTES: usize = 8 << 10;
const CHUNKS_PER_READ: usize = 32;

/// The last [`OUTPUT_BYTES_MAX`] bytes that a job has printed.
#[derive(Default)]
pub(super) struct JobOutput {
    chunks: VecDeque<Chunk>,
    pub(super) bytes: usize,
    last_discarded: Position,
}

impl JobOutput {
    /// Appends a chunk, unless it is there already.
    pub(super) fn push(&mut self, chunk: Chunk) {
        if self.end() >= chunk.position {
            return;
        }
        let size = |chunk: &Chunk| size_of::<Chunk>() + chunk.bytes.len();
        self.bytes += size(&chunk);
        self.chunks.push_back(chunk);
        while let Some(oldest) = self.chunks.pop_front_if(|_| self.bytes > OUTPUT_BYTES_MAX) {
            self.bytes -= size(&oldest);
            self.last_discarded = oldest.position;
        }
    }

    /// Appends what another node has answered to a read. If that node has discarded some output, so does this one.
    pub(super) fn extend(&mut self, progress: Progress) {
        let first = progress.chunks.first().map(|chunk| chunk.position);
        if let Some((attempt, number)) =
            first.filter(|first| progress.has_gap && *first > self.end())
        {
            *self = Self { last_discarded: (attempt, number.saturating_sub(1)), ..Self::default() };
        }
        progress.chunks.into_iter().for_each(|chunk| self.push(chunk));
    }

    /// Returns the position of the last chunk.
    pub(super) fn end(&self) -> Position {
        self.chunks.back().map_or_else(Position::default, |chunk| chunk.position)
    }

    /// Returns the next chunks, without an outcome.
    pub(super) fn read(&self, after: Position) -> Progress {
        let first = self.chunks.partition_point(|chunk| chunk.position <= after);
        let chunks = self.chunks.range(first..).take(CHUNKS_PER_READ).cloned().collect();
        Progress { has_gap: self.last_discarded > after, chunks, outcome: None }
    }

    /// Returns the end of the output.
    pub(super) fn tail(&self) -> String {
        let backwards = self.chunks.iter().rev().flat_map(|chunk| chunk.bytes.iter().rev());
        let mut bytes: Vec<u8> = backwards.copied().take(TAIL_BYTES).collect();
        bytes.reverse();
        String::from_utf8_lossy_owned(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::protocol::Stream;

    #[test]
    fn output_is_stored_once_and_up_to_its_limit_and_a_copy_has_the_same_gap() {
        let (mut output, mut copy) = (JobOutput::default(), JobOutput::default());
        for number in [1, 2, 2, 3, 3] {
            let bytes = vec![0; OUTPUT_BYTES_MAX / 3];
            output.push(Chunk { position: (0, number), stream: Stream::Stdout, bytes });
        }
        copy.extend(output.read(copy.end()));
        for output in [output, copy] {
            assert!(output.read((0, 0)).has_gap && !output.read((0, 1)).has_gap);
            assert_eq!(output.read((0, 2)).chunks.len(), 1);
        }
    }
}
