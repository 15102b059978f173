//! What makes files give a stream the same events as a broker would.

use mobula_actors::{Fault, Wire};

use super::{Origin, Source, json_error, text};
use crate::graph::Layout;
use crate::time::Millis;
use crate::values;

impl<T: Wire> Source<T> {
    /// Converts each field to the type that it has in `T`, so that JSON, CSV and Parquet give the same events.
    /// Without this, a field must have the form in JSON that serde expects.
    ///
    /// A `String` keeps `007` and `1.10` as they are written. The times of chrono take ISO 8601 and Unix
    /// milliseconds, as an integer does, and `Vec<u8>` takes Base64. A null counts as a missing field. A
    /// record that does not fit is set aside, and its reason names the field. `docs/guides/streams/types.md`
    /// has all conversions.
    ///
    /// It takes the place of [`decode`](Self::decode), so it is a mistake if all sources have that.
    ///
    /// # Examples
    /// ```
    /// use mobula_streams::Source;
    ///
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Payment { card: String, time: i64, receipt: Vec<u8> }
    ///
    /// // This reads {"card": 4711, "time": "2025-03-01T12:00:00Z", "receipt": "AQL/"}.
    /// let payments = Source::<Payment>::json_lines("payments/").typed().time(|it| it.time);
    /// ```
    pub fn typed(mut self) -> Self {
        if self.origins.iter().all(|origin| origin.decode.is_some()) {
            self.mistakes.push(
                "`typed` has no effect on a source that is decoded already: remove it".into(),
            );
        }
        self.keep_values_of_tables();
        self.decode(|record| text(record).and_then(values::from_json).map_err(Fault::new))
    }

    /// Makes the tables without a decoder give rows that lose nothing.
    pub(crate) fn keep_values_of_tables(&mut self) {
        #[cfg(feature = "tables")]
        for origin in self.origins.iter_mut().filter(|origin| origin.decode.is_none()) {
            if matches!(origin.input.name().split_once(':'), Some(("csv" | "parquet", _))) {
                self.mistakes
                    .extend(origin.input.set(mobula_connectors::TableInput::EXACT, "").err());
            }
        }
    }
}

/// Refuses a file whose events would get the moment of reading, and so come after all of a history.
pub(super) fn untimed_history<T>(origins: &[Origin<T>]) -> Option<String> {
    let is_timed = |origin: &Origin<T>| origin.time.is_some() || origin.layout == Layout::Archive;
    let is_history = origins.iter().all(|it| it.input.ends()) && origins.iter().any(is_timed);
    let untimed =
        origins.iter().filter(|it| !is_timed(it) && (is_history || it.span.end < Millis::MAX));
    let name = untimed.map(|origin| origin.input.name()).find(|name| name.starts_with("file:"))?;
    Some(format!(
        "{name} has no `time`, so its events would come after all of the history: state their time, or let `time` return 0 for a table that is valid from the start"
    ))
}

/// Reads a record as serde does, except that `NaN` is null, as it is in pipelines.
#[inline]
pub(super) fn from_json<T: Wire>(record: &str) -> Result<T, String> {
    serde_json::from_str(record)
        .or_else(|error| from_json(&values::without_nan(record).ok_or_else(|| json_error(&error))?))
}
