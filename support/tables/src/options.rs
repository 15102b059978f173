//! What a program states about a table, so that it need not be guessed.

use crate::encoding::Encoding;

/// How a table is written. By default, it is UTF-8, and all else is detected.
///
/// ```
/// use mobula_tables::{Options, Table};
///
/// let mut options = Options::default();
/// (options.separator, options.header) = (Some(b' '), Some(true));
/// let table = Table::with_options(&b"team 0 1\nred 5 7\n"[..], &[], &options)?;
/// assert_eq!(table.layout().columns, ["team", "0", "1"]);
/// # Ok::<(), mobula_tables::TableError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// The ASCII character between the cells.
    pub separator: Option<u8>,
    /// What encloses a cell that has separators or line breaks.
    pub quote: Quote,
    /// Whether the first row names the columns. If this is stated, no title is skipped.
    pub header: Option<bool>,
    /// The number of lines above the table.
    pub skip_lines: u64,
    /// Whether fractions follow a comma rather than a point.
    pub has_decimal_comma: Option<bool>,
    /// The texts that stand for a missing value, instead of `NA`, `NULL` and the like.
    pub missing: Option<Vec<String>>,
    /// How the characters are stored. A byte-order mark takes precedence. Without either, a file that is
    /// not UTF-8 is refused.
    pub encoding: Option<Encoding>,
    /// Whether the spaces around a cell are dropped. Spaces inside of its quotes stay.
    pub trim: bool,
    /// Guesses as the first release did, which refused fewer doubts. It is for work that was begun then.
    #[doc(hidden)]
    pub first_rules: bool,
    /// Guesses an encoding that is neither stated nor marked. It is for work that was begun with that guess.
    #[doc(hidden)]
    pub guesses_encoding: bool,
}

/// What encloses a cell. Inside of it, that character is doubled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Quote {
    /// `"`, unless it seems to swallow whole rows between tabs; such a table is refused.
    #[default]
    Usual,
    /// This ASCII character.
    Stated(u8),
    /// Nothing does, so quotes are ordinary characters.
    None,
}

impl Quote {
    pub(crate) fn byte(self) -> Option<u8> {
        match self {
            Self::Usual => Some(b'"'),
            Self::Stated(quote) => Some(quote),
            Self::None => None,
        }
    }
}
