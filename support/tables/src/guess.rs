//! The guess of encodings, which only work that was begun with it reaches.
//!
//! Its stored results rest on what it takes a file for, so it must not change. It tells UTF-8 from
//! Windows-1252, and refuses other encodings, also in the files that are added to such work.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::WINDOWS_1252;

use crate::encoding::Encoding;
use crate::error::TableError;
use crate::marks::line_breaks;

/// So many bytes of lines beyond ASCII show their language.
const SAMPLE_BYTES: usize = 32 << 10;

/// What is known of the encoding of a text that is read from its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Guess {
    /// None as long as all is ASCII.
    pub(crate) known: Option<Encoding>,
    pub(crate) first_rules: bool,
}

impl Guess {
    /// Takes account of further lines, the first of which has this number, and returns their encoding.
    pub(crate) fn observe(&mut self, text: &[u8], line: u64) -> Result<Encoding, TableError> {
        let is_open = self.known.is_none()
            || (self.known == Some(Encoding::Windows1252) && !self.first_rules);
        if !is_open || text.is_ascii() {
            return Ok(self.known.unwrap_or(Encoding::Utf8));
        }
        let lines = || text.split(|byte| matches!(byte, b'\n' | b'\r')).filter(|it| !it.is_ascii());
        let considered = || lines().take(if self.first_rules { 1 } else { usize::MAX });
        let is_all_valid =
            self.known.is_none() && considered().all(|line| str::from_utf8(line).is_ok());
        let utf8 = considered()
            .find(|line| str::from_utf8(line).is_ok_and(|it| is_all_valid || !may_be_accident(it)));
        let number_of = |part: &[u8]| {
            let before = &text[..part.as_ptr().addr() - text.as_ptr().addr()];
            line + line_breaks(before)
        };
        match (self.known, utf8) {
            (None, Some(_)) => self.known = Some(Encoding::Utf8),
            (Some(_), Some(part)) => {
                let expected = "one encoding, but earlier lines are not UTF-8; set `encoding`";
                return Err(TableError::at(number_of(part), expected, "UTF-8"));
            }
            (None, None) => {
                if let Some(other) = other_encoding(lines()).filter(|_| !self.first_rules) {
                    let line = lines().next().map_or(line, number_of);
                    let expected = "UTF-8; save the file as that, or set `encoding`";
                    return Err(TableError::at(line, expected, format!("what may be `{other}`")));
                }
                self.known = Some(Encoding::Windows1252);
            }
            (Some(_), None) => {}
        }
        Ok(self.known.unwrap_or(Encoding::Utf8))
    }
}

/// Digits, separators and Latin letters have a zero byte in UTF-16, always on the same side.
pub(crate) fn unmarked_utf16(start: &[u8]) -> Option<Encoding> {
    let zeros = |side: usize| start.iter().skip(side).step_by(2).filter(|byte| **byte == 0).count();
    let many = start.len() / 4;
    match (zeros(0), zeros(1)) {
        (0, low_first) if low_first > many => Some(Encoding::Utf16Le),
        (high_first, 0) if high_first > many => Some(Encoding::Utf16Be),
        _ => None,
    }
}

/// `NESCAFÉ®` in Windows-1252 happens to be valid UTF-8: a rare character at the end of a Latin word.
fn may_be_accident(line: &str) -> bool {
    let mut pairs =
        " ".chars().chain(line.chars()).zip(line.chars()).filter(|(_, it)| !it.is_ascii());
    pairs.all(|(before, it)| before.is_ascii_alphabetic() && ('\u{180}'..='\u{7ff}').contains(&it))
}

/// The likely encoding of some lines, unless they read well as Windows-1252.
fn other_encoding<'a>(lines: impl Iterator<Item = &'a [u8]>) -> Option<&'static str> {
    let sample: Vec<u8> =
        lines.flat_map(|line| line.iter().chain(b"\n")).take(SAMPLE_BYTES).copied().collect();
    let western = WINDOWS_1252.decode_without_bom_handling(&sample).0;
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(&sample, false);
    let guess = detector.guess(None, Utf8Detection::Deny);
    let (all, odd) = count_odd(&western);
    let differs = guess.decode_without_bom_handling(&sample).0 != western;
    match 10 * odd > all {
        true if differs => Some(guess.name()),
        // The detector does not know the encoding of old Macs.
        true => Some("macintosh"),
        // It errs on a few accents or symbols.
        false if differs && distinct_letters(&western) >= 4 => Some(guess.name()),
        false => None,
    }
}

/// Counts the characters beyond ASCII, and those of them that no Western text would have there.
fn count_odd(text: &str) -> (usize, usize) {
    let characters: Vec<char> = "  ".chars().chain(text.chars()).chain([' ']).collect();
    let is_foreign = |it: char| !it.is_ascii() && !"“”„‘’«»–—…•£€\u{a0}".contains(it);
    let is_odd = |window: &&[char]| {
        let &[earlier, before, this, after] = *window else { return false };
        let is_inside = before.is_alphabetic() && after.is_alphabetic();
        this.is_control()
            || (before.is_lowercase() && this.is_uppercase())
            || [earlier, before, this].into_iter().all(is_foreign)
            || (is_inside && !this.is_alphabetic() && !"’‘´–—…·•®™°\u{a0}\u{ad}".contains(this))
    };
    let foreign = || characters.windows(4).filter(|window| !window[2].is_ascii());
    (foreign().count(), foreign().filter(is_odd).count())
}

fn distinct_letters(text: &str) -> usize {
    let letters = text.chars().filter(|it| !it.is_ascii() && it.is_alphabetic());
    letters.collect::<std::collections::BTreeSet<_>>().len()
}
