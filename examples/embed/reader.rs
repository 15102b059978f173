//! The processor stage: files in, counted 3-grams out. What is no text is skipped by rule.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use encoding_rs::{Encoding, UTF_8};
use mobula::machine::Rng;
use walkdir::WalkDir;

use crate::layers::{BUCKETS, Grams};
use crate::report::Skipped;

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

/// Returns the files in and below a folder in order, and what cannot be looked through. Links are
/// not followed.
pub fn files(folder: &Path) -> io::Result<(Vec<PathBuf>, Vec<Skipped>)> {
    // Only the folders below this one may be skipped.
    fs::read_dir(folder)?;
    let (mut files, mut skipped) = (Vec::new(), Vec::new());
    for entry in WalkDir::new(folder).sort_by_file_name() {
        match entry {
            Ok(entry) if entry.file_type().is_file() => files.push(entry.into_path()),
            Ok(_) => {}
            Err(error) => {
                let path = error.path().unwrap_or(folder).to_owned();
                skipped.push(Skipped::new(&path, unreadable(error.into())));
            }
        }
    }
    Ok((files, skipped))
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
