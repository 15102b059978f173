//! The parsers of text, for the targets in `fuzz/`. Nothing here is stable.

use mobula_tables::{Options, Table};

/// Reads a table, and checks that the shortcuts for plain cells change no value.
pub fn table(bytes: &[u8]) {
    for first_rules in [false, true] {
        let mut options = Options::default();
        options.first_rules = first_rules;
        options.guesses_encoding = first_rules;
        let Ok(mut table) = Table::with_options(bytes, &[], &options) else { continue };
        loop {
            match table.next_row() {
                Ok(Some(row)) => {
                    row.cells().for_each(|cell| assert_eq!(cell.value(), cell.careful_value()))
                }
                Err(error) if error.line().is_some() => {}
                Ok(None) | Err(_) => break,
            }
        }
    }
}

/// Infers the types of JSON lines, and converts them.
pub fn json_lines(bytes: &[u8]) {
    crate::source::fuzz_json(bytes);
}
