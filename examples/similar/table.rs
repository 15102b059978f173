//! The embeddings: one row for each item, from a seed or from a file. Each shard reads its own.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use mobula::machine::Rng;
use serde::{Deserialize, Serialize};

use crate::npy::Npy;

/// Rows that make up what somebody chose.
pub const CHOSEN: usize = 3;

/// The largest element of a file: with those of any size, sums would be none.
const SIZE_MAX: f32 = 1e12;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Table {
    pub rows: usize,
    pub columns: usize,
    source: Source,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Source {
    /// Whole numbers up to `most`.
    Seeded {
        seed: u64,
        most: u16,
    },
    File {
        path: PathBuf,
        width: usize,
        offset: u64,
    },
}

impl Table {
    /// Elements are whole numbers so small that a dot product with a query is exact in `f32`, in
    /// whatever order it is summed.
    pub fn seeded(rows: u32, columns: u16, seed: u64) -> Self {
        let exact = f64::from(1 << 24) / (CHOSEN as f64 * f64::from(columns));
        let source = Source::Seeded { seed, most: exact.sqrt().min(127.0) as u16 };
        Self { rows: rows as usize, columns: columns.into(), source }
    }

    /// Returns what so many rows take in memory.
    pub fn bytes_of(&self, rows: usize) -> u64 {
        (rows as u64).saturating_mul((self.columns * size_of::<f32>()) as u64)
    }

    pub fn open(path: &Path) -> Result<Self, String> {
        let npy = Npy::open(path).map_err(|error| format!("{}: {error}", path.display()));
        let Npy { rows, columns, width, offset } = npy?;
        Ok(Self { rows, columns, source: Source::File { path: path.to_owned(), width, offset } })
    }

    /// A file with nothing but `f32` values.
    #[cfg(feature = "data")]
    pub fn raw(path: &Path, rows: usize, columns: usize) -> Self {
        Self { rows, columns, source: Source::File { path: path.to_owned(), width: 4, offset: 0 } }
    }

    /// Whether the order of a sum cannot matter.
    pub fn is_exact(&self) -> bool {
        matches!(self.source, Source::Seeded { .. })
    }

    /// Some rows, one behind the other.
    pub fn read(&self, rows: Range<usize>) -> io::Result<Vec<f32>> {
        match &self.source {
            Source::Seeded { seed, most } => {
                Ok(rows.flat_map(|row| self.seeded_row(seed ^ row as u64, *most)).collect())
            }
            Source::File { path, width, offset } => {
                let mut file = File::open(path)?;
                let of_row = self.columns * width;
                file.seek(SeekFrom::Start(offset + (rows.start * of_row) as u64))?;
                let mut bytes = vec![0; rows.len() * of_row];
                file.read_exact(&mut bytes)?;
                self.usable(rows.start, numbers(&bytes, *width))
            }
        }
    }

    /// The elements, if a sum of them is a number.
    fn usable(&self, first_row: usize, elements: Vec<f32>) -> io::Result<Vec<f32>> {
        let is_none = |element: &f32| element.is_nan() || element.abs() > SIZE_MAX;
        let Some(at) = elements.iter().position(is_none) else { return Ok(elements) };
        let (row, element) = (first_row + at / self.columns, elements[at]);
        let why = format!("row {row} has {element}: all must be numbers up to {SIZE_MAX:e}");
        Err(io::Error::other(why))
    }

    fn seeded_row(&self, seed: u64, most: u16) -> impl Iterator<Item = f32> + use<> {
        let mut random = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let span = 2 * u64::from(most) + 1;
        (0..self.columns).map(move |_| random.below(span) as f32 - f32::from(most))
    }
}

fn numbers(bytes: &[u8], width: usize) -> Vec<f32> {
    if width == 4 {
        return bytes.as_chunks().0.iter().map(|number| f32::from_le_bytes(*number)).collect();
    }
    bytes.as_chunks().0.iter().map(|number| f64::from_le_bytes(*number) as f32).collect()
}
