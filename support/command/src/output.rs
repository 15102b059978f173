//! Text for the terminal.

use std::fmt::Write as _;
use std::io::{self, ErrorKind, Write};

use mobula_actors::id::NodeId;

/// Writes `text` to standard output.
///
/// # Errors
///
/// Fails if the text cannot be written. It is not an error if the reader, such as `head`, has closed the pipe.
pub fn print(text: &str) -> Result<(), String> {
    let mut out = io::stdout();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("cannot write the output: {error}"))
        }
        _ => Ok(()),
    }
}

/// Replaces control characters, with which a text could act on the terminal.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Formats one line for each node that did not reply in time.
pub fn silent_text(silent: &[NodeId]) -> String {
    silent.iter().map(|node| format!("no reply from {node}\n")).collect()
}

/// Formats rows as aligned columns. The first row is usually the header.
pub fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let mut text = String::new();
    for row in rows {
        let cells =
            row.iter().zip(widths).map(|(cell, width)| format!("{:width$}", printable(cell)));
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{}", cells.collect::<Vec<_>>().join("  ").trim_end());
    }
    text
}
