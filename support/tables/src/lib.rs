//! Reads tables of text as people save them.
//!
//! Spreadsheets, databases and people write the same table in many ways. This crate finds out the
//! separator (comma, semicolon, tab or `|`), the line ends, the header with any title above it, the order
//! of the columns, and how numbers and dates are written. Text is UTF-8, unless a byte-order mark or the
//! option `encoding` says otherwise.
//! The result is that of the clean file, or an error that says what is wrong, in which line and column,
//! and what belongs there. [`Options`] state what should not be guessed.
//!
//! ```
//! use mobula_tables::{Column, Table};
//!
//! let text = "Sales of May\r\n\r\nDate;Shop;Amount\r\n24.12.2016;\"Rome; centre\";1.250,50\r\n";
//! let wanted = [Column::new("shop"), Column::new("amount").or("total"), Column::new("date")];
//! let mut table = Table::open(text.as_bytes(), &wanted)?;
//! while let Some(row) = table.next_row()? {
//!     assert_eq!(row.cell(0).text(), "Rome; centre");
//!     assert_eq!(row.cell(1).number::<f64>()?, 1250.5);
//!     assert_eq!(row.cell(2).time()?.unix_s(), 1_482_537_600.0);
//! }
//! # Ok::<(), mobula_tables::TableError>(())
//! ```
//!
//! - TB-1: each row that has text is returned or refused, and none is changed or left out.
//! - TB-2: what can mean two things is refused, unless the start of the table shows which one is meant.
//! - TB-3: memory is bounded by [`limits`], however long a table is.
//! - TB-4: no bytes cause a panic.

mod calendar;
mod cell;
mod clock;
mod column;
mod detect;
mod encoding;
mod error;
mod form;
mod grid;
mod guess;
mod header;
mod hints;
mod layout;
mod lines;
mod marks;
mod number;
mod options;
mod preamble;
mod records;
mod sample;
mod segments;
mod table;
mod time;
mod value;

pub use cell::Cell;
pub use column::Column;
pub use encoding::Encoding;
pub use error::TableError;
pub use grid::{Grid, Notation, Row};
pub use layout::Layout;
pub use lines::SegmentLines;
pub use options::{Options, Quote};
pub use segments::{Place, Segment, Segments};
pub use table::Table;
pub use time::Time;
pub use value::Value;

/// The bounds of this crate.
pub mod limits {
    /// The most bytes of a row.
    pub const ROW_BYTES_MAX: usize = 16 << 20;
    /// The usual size of a [`Segment`](crate::Segment).
    pub const SEGMENT_BYTES: usize = 1 << 20;
    /// The header has to stand within so many bytes, and they show how the table is written. If they
    /// have fewer than four lines, more are taken.
    pub const HEAD_BYTES_MAX: usize = 64 << 10;
    /// The latest time, in seconds since 1970: about the year 33,658. Larger numbers are milliseconds.
    pub const TIME_MAX_S: f64 = 1e12;
}
