//! The rules by which a job reads and writes. A folder keeps the rules with which it was begun, so that its
//! parts fit together.

use serde::{Deserialize, Serialize};

/// The `format` of a plan. Each has the rules of the format before, except as it says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Rules(u32);

impl Rules {
    pub(crate) const FORMAT_1: Self = Self(1);
    /// Stages have versions. Compressed text and partition columns are read, and names with `_` are skipped.
    /// INT96 is read as microseconds. Metadata is kept, and all times are written as times. CSV has
    /// infinite numbers, and JSON objects whose keys are ids stay text.
    pub(crate) const FORMAT_2: Self = Self(2);
    /// Doubts about the header, the quotes and the encoding of text are refused. Each column has its own
    /// decimal mark, and times keep their nanoseconds. JSON may have `NaN`, and what is too deep or too wide
    /// stays text. Columns keep their types of Parquet. A plan may name another layout than Parquet.
    pub(crate) const FORMAT_3: Self = Self(3);
    pub(crate) const LATEST: Self = Self::FORMAT_3;
}
