//! The options for files of text. Whatever is not stated is detected.

use arrow::compute::can_cast_types;
use arrow::datatypes::DataType;
use mobula_tables::Quote;

use super::builder::Pipeline;
use crate::source::{Format, Origin, TextOptions};

/// How the files of [`csv`](Pipeline::csv) are written. A job that has to guess names the option in an error or in
/// its [notes](crate::Report::notes).
///
/// # Examples
/// ```
/// use mobula_data::Pipeline;
/// use mobula_data::arrow::datatypes::DataType;
///
/// let sales = Pipeline::csv("sales/")
///     .separator(';')
///     .encoding("windows-1251")
///     .missing(["", "-"])
///     .column_type("count", DataType::Int32);
/// ```
impl Pipeline {
    /// Sets the character between the cells, which must be ASCII.
    pub fn separator(self, separator: char) -> Self {
        self.csv_option("separator", |it| it.table.separator = Some(separator as u8))
            .require_mark(separator)
    }

    /// Sets the character that encloses cells (default `"`). With `None`, quotes are ordinary text.
    pub fn quote(self, quote: Option<char>) -> Self {
        let stated = quote.map_or(Quote::None, |it| Quote::Stated(it as u8));
        self.csv_option("quote", |it| it.table.quote = stated).require_mark(quote.unwrap_or('"'))
    }

    /// States whether the first row names the columns. No title above it is skipped then.
    pub fn header(self, has_header: bool) -> Self {
        self.csv_option("header", |it| it.table.header = Some(has_header))
    }

    /// Names all columns, in the order of the file.
    pub fn names(self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.csv_option("names", |it| it.names = Some(names.into_iter().map(Into::into).collect()))
    }

    /// Skips so many lines at the start of each file. It also applies to JSON lines and to text.
    pub fn skip_lines(self, lines: u64) -> Self {
        self.text_option("skip_lines", |it| it.table.skip_lines = lines)
    }

    /// Sets the mark before the fraction of a number, `.` or `,`. The other mark may group thousands.
    pub fn decimal(self, mark: char) -> Self {
        self.csv_option("decimal", |it| it.table.has_decimal_comma = Some(mark == ','))
            .require(matches!(mark, '.' | ','), "`decimal` must be a point or a comma")
    }

    /// Sets the texts that become null in every column. By default `NA`, `NULL` and the like do, but only in
    /// columns that are not text.
    pub fn missing(self, markers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.csv_option("missing", |it| {
            it.table.missing = Some(markers.into_iter().map(Into::into).collect())
        })
    }

    /// States whether the spaces around a cell are dropped, as in a file with `, ` between its cells. Spaces
    /// inside of quotes stay. By default text keeps its spaces, and the report has a note if a file seems to be
    /// such.
    pub fn trim(self, trims: bool) -> Self {
        self.csv_option("trim", |it| (it.table.trim, it.states_trim) = (trims, true))
    }

    /// Sets the encoding by a name such as `shift_jis` or `cp1251`. It also applies to JSON lines and to text.
    /// A byte-order mark takes precedence. Without either, a file that is not UTF-8 is refused.
    pub fn encoding(self, name: &str) -> Self {
        match name.parse() {
            Ok(encoding) => self.text_option("encoding", |it| it.table.encoding = Some(encoding)),
            Err(unknown) => self.require(false, &unknown),
        }
    }

    /// Sets the type of a column. A row whose cell does not fit it is bad.
    pub fn column_type(self, column: impl Into<String>, kind: DataType) -> Self {
        let is_flat =
            can_cast_types(&DataType::Utf8, &kind) && !kind.is_nested() && !kind.is_null();
        let mistake = format!("a column of CSV cannot have the type {kind}");
        self.csv_option("types", |it| it.types.push((column.into(), kind)))
            .require(is_flat, &mistake)
    }

    /// Reads a column as text, even if all its cells look like numbers or dates.
    pub fn keep_text(self, column: impl Into<String>) -> Self {
        self.csv_option("keep_text", |it| it.types.push((column.into(), DataType::Utf8)))
    }

    /// Detects no types, so that the program can apply its own. The columns without a stated type hold their
    /// cells as JSON, and have [`CELLS_KEY`](crate::CELLS_KEY) in their metadata.
    #[doc(hidden)]
    pub fn keep_cells(self) -> Self {
        self.csv_option("keep_cells", |it| it.keeps_cells = true)
    }

    /// Makes each cell of a column a record of `$written` and `$value`, unless its type is text or is stated.
    #[doc(hidden)]
    pub fn keep_spelling(self, column: &str) -> Self {
        self.csv_option("keep_spelling", |it| it.spelled.push(column.to_owned()))
    }

    /// Guesses an encoding that is neither stated nor marked, for a stream that was begun with that guess.
    #[doc(hidden)]
    pub fn guess_encoding(mut self) -> Self {
        self.definition.options.guesses_encoding = true;
        self
    }

    fn csv_option(self, name: &str, set: impl FnOnce(&mut TextOptions)) -> Self {
        let is_csv =
            matches!(self.definition.input.origin, Origin::Files { format: Format::Csv, .. });
        self.require(is_csv, &format!("`{name}` applies to CSV files only")).text_option(name, set)
    }

    fn text_option(mut self, name: &str, set: impl FnOnce(&mut TextOptions)) -> Self {
        let Origin::Files { format: Format::Csv | Format::JsonLines | Format::Text, text, .. } =
            &mut self.definition.input.origin
        else {
            return self.require(false, &format!("`{name}` applies to files of text only"));
        };
        set(text);
        let quote = if let Quote::Stated(quote) = text.table.quote { Some(quote) } else { None };
        let differ = quote.is_none() || quote != text.table.separator;
        self.require(differ, "`separator` and `quote` must differ")
    }

    fn require_mark(self, mark: char) -> Self {
        let is_valid =
            mark.is_ascii() && !mark.is_ascii_alphanumeric() && !matches!(mark, '\n' | '\r');
        self.require(
            is_valid,
            "`separator` and `quote` must be ASCII, and no letter, digit or line end",
        )
    }
}
