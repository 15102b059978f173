//! Columns that a program looks for.

use csv::StringRecord;

/// A column, by the names that people give it.
///
/// Only letters and digits count, in any case: `Rated at`, `"RATED_AT"` and `ratedAt` are one name.
///
/// ```
/// use mobula_tables::Column;
///
/// let time = Column::new("time").or("timestamp").or("rated at");
/// assert_eq!(time.name(), "time");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The name first, then the others.
    names: Vec<String>,
}

impl Column {
    /// A column that is called `name`.
    pub fn new(name: impl Into<String>) -> Self {
        Self { names: vec![name.into()] }
    }

    /// Another name, for tables that have none of the names before it.
    #[must_use]
    pub fn or(mut self, name: impl Into<String>) -> Self {
        self.names.push(name.into());
        self
    }

    /// The name that the program uses.
    pub fn name(&self) -> &str {
        &self.names[0]
    }

    /// Where the first of its names that occurs stands in a header.
    pub(crate) fn places(&self, header: &StringRecord) -> Vec<usize> {
        let places = |name: &String| -> Vec<usize> {
            let same = |(at, cell)| (folded(cell) == folded(name)).then_some(at);
            header.iter().enumerate().filter_map(same).collect()
        };
        self.names.iter().map(places).find(|places| !places.is_empty()).unwrap_or_default()
    }

    pub(crate) fn is_in(&self, header: &StringRecord) -> bool {
        !self.places(header).is_empty()
    }
}

/// A name as it is compared; a name without letters and digits stays as it is.
pub(crate) fn folded(name: &str) -> String {
    let plain: String = name.chars().filter(|c| c.is_alphanumeric()).collect();
    if plain.is_empty() { name.trim().to_owned() } else { plain.to_lowercase() }
}
