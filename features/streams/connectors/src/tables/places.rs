//! Remembers in which file and where each row of a source is.

use mobula_data::RowRun;

/// Numbers rows from 1. Consecutive rows of a file share an entry, so that it usually has one for each file.
#[derive(Default)]
pub(super) struct Places {
    count: u64,
    /// The number of the first row of each file, and its name.
    files: Vec<(u64, String)>,
    /// The number of the first row of each run, and its row or line in its file.
    runs: Vec<(u64, u64)>,
}

impl Places {
    /// Adds further rows, and returns the number of the last.
    pub(super) fn add(&mut self, RowRun { file, rows }: RowRun) -> u64 {
        let next = self.count + 1;
        if self.files.last().is_none_or(|(_, last)| *last != file) {
            self.files.push((next, file));
        }
        if self.runs.last().is_none_or(|(first, row)| row + (next - first) != rows.start) {
            self.runs.push((next, rows.start));
        }
        self.count += rows.end - rows.start;
        self.count
    }

    /// Returns the file of a row, and its row or line there.
    pub(super) fn find(&self, number: u64) -> Option<(&str, u64)> {
        let ((_, file), (first, row)) = (entry(&self.files, number)?, entry(&self.runs, number)?);
        Some((file, row + (number - first)))
    }
}

fn entry<T>(entries: &[(u64, T)], number: u64) -> Option<&(u64, T)> {
    entries[..entries.partition_point(|(first, _)| *first <= number)].last()
}
