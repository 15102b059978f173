//! How a table is laid out: what separates its cells, and which columns it has.

use std::fmt;

use crate::column::folded;
use crate::encoding::Encoding;
use crate::hints::Hints;

/// What was found out about a table; prints as one line for people.
///
/// ```
/// use mobula_tables::{Column, Table};
///
/// let text = "Stock of May\n\nItem;Price (EUR)\nnut;0,25\n";
/// let wanted = [Column::new("price").or("price eur"), Column::new("item")];
/// let layout = Table::open(text.as_bytes(), &wanted)?.layout();
/// assert_eq!(
///     layout.to_string(),
///     "separator `;`, encoding UTF-8, header in line 3, columns `Price (EUR)` as price, item, \
///      decimal commas",
/// );
/// # Ok::<(), mobula_tables::TableError>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Layout {
    /// What separates the cells: a comma, a semicolon, a tab or `|`.
    pub separator: char,
    /// How characters are stored.
    pub encoding: Encoding,
    /// The line of the header, from 1; none if the table has no header.
    pub header_line: Option<u64>,
    /// The columns that were wanted, in that order, then all others; as the header names them.
    pub columns: Vec<String>,
    /// What the program calls the wanted columns.
    pub(crate) wanted: Vec<String>,
    pub(crate) hints: Hints,
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.separator {
            '\t' => f.write_str("separator tab")?,
            separator => write!(f, "separator `{separator}`")?,
        }
        write!(f, ", encoding {}", self.encoding)?;
        match self.header_line {
            Some(line) => write!(f, ", header in line {line}, columns ")?,
            None => f.write_str(", no header, columns ")?,
        }
        for (at, found) in self.columns.iter().enumerate() {
            let between = if at > 0 { ", " } else { "" };
            match self.wanted.get(at) {
                Some(name) if folded(name) != folded(found) => {
                    write!(f, "{between}`{}` as {name}", found.escape_debug())?;
                }
                Some(name) => write!(f, "{between}{name}")?,
                None if self.wanted.is_empty() => write!(f, "{between}{}", found.escape_debug())?,
                None => break,
            }
        }
        write!(f, "{}", self.hints)
    }
}
