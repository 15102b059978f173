//! The processor stage: files in, counted 3-grams out. What is no text is skipped by rule.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use encoding_rs::{Encoding, UTF_8};
use mobula::machine::Rng;
use serde::Serialize;

use crate::layers::{BUCKETS, Grams};

/// Counts of larger files would not be exact in `f32`, and their memory is not bounded by the window.
const BYTES_MAX: u64 = 8 << 20;

#[derive(Clone)]
pub struct Reader;

#[mobula::actor]
impl Reader {
    /// Counts the 3-grams of a file, or says why it gets no vector.
    pub fn count(&self, file: PathBuf) -> Result<Grams, String> {
        file.to_str().ok_or("its name is no text in UTF-8")?;
        let bytes = fs::metadata(&file).map_err(unreadable)?.len();
        if bytes > BYTES_MAX {
            return Err(format!("it has {bytes} bytes, more than the {BYTES_MAX} allowed"));
        }
        let text = decoded(&fs::read(&file).map_err(unreadable)?)
            .ok_or("it is no text in UTF-8, nor in UTF-16 with a byte order mark")?;
        let grams = grams(&text);
        if grams.is_empty() { Err("it has less than three characters".into()) } else { Ok(grams) }
    }
}

#[derive(Serialize)]
pub struct Skipped {
    pub file: String,
    pub why: String,
}

impl Skipped {
    pub fn new(file: &Path, why: String) -> Self {
        Self { file: file.to_string_lossy().into_owned(), why }
    }
}

fn unreadable(error: io::Error) -> String {
    format!("it cannot be read: {error}")
}

/// The same text for a file, whichever system has saved it.
fn decoded(bytes: &[u8]) -> Option<String> {
    let (encoding, mark) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark..])?;
    Some(text.replace("\r\n", "\n"))
}

fn grams(text: &str) -> Grams {
    let characters: Vec<char> = text.chars().flat_map(char::to_lowercase).collect();
    let mut counts = BTreeMap::new();
    for gram in characters.windows(3) {
        // A character has 21 bits.
        let number = gram.iter().fold(0, |number, &character| number << 21 | u64::from(character));
        let bucket = Rng::new(number).below(BUCKETS as u64) as u32;
        *counts.entry(bucket).or_insert(0.0) += 1.0;
    }
    counts.into_iter().collect()
}

/// All files of a folder and of those within it, in order, but for the results; and what within it cannot
/// be looked through. Links are not followed.
pub fn files(folder: &Path, results: &Path) -> io::Result<(Vec<PathBuf>, Vec<Skipped>)> {
    let (mut found, mut closed) = (Vec::new(), Vec::new());
    let mut open = look_through(folder, results, &mut found)?;
    while let Some(folder) = open.pop() {
        match look_through(&folder, results, &mut found) {
            Ok(within) => open.extend(within),
            Err(why) => closed.push(Skipped::new(&folder, unreadable(why))),
        }
    }
    found.sort_unstable();
    Ok((found, closed))
}

/// Adds the files of one folder to `found`, and returns the folders in it.
fn look_through(
    folder: &Path,
    results: &Path,
    found: &mut Vec<PathBuf>,
) -> io::Result<Vec<PathBuf>> {
    let mut within = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let (kind, path) = (entry.file_type()?, entry.path());
        if kind.is_dir() {
            within.push(path);
        } else if kind.is_file() && path != results {
            found.push(path);
        }
    }
    Ok(within)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_whichever_system_has_saved_it() {
        let (plain, windows) = ("one\ntwo é\n", "\u{feff}one\r\ntwo é\r\n");
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [plain.as_bytes(), windows.as_bytes(), &utf16] {
            assert_eq!(decoded(bytes).as_deref(), Some(plain));
        }
        assert_eq!(decoded(&[0xff, 0xd8, 0xff, 0xe0]), None);
    }
}
