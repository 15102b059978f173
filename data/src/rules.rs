//! The rules by which a job reads and writes. A folder keeps those with which it was begun, so that its
//! parts fit together.

use serde::{Deserialize, Serialize};

/// The `format` of a plan. Each has the rules of the one before, except as it says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Rules(u32);

impl Rules {
    pub(crate) const FORMAT_1: Self = Self(1);
    /// Stages have versions. Compressed text and partition columns are read, and names with `_` are skipped.
    /// INT96 is read as microseconds. Metadata is kept, and all times are written as times. CSV has
    /// infinite numbers, and JSON objects whose keys are ids stay text.
    pub(crate) const FORMAT_2: Self = Self(2);
    pub(crate) const LATEST: Self = Self::FORMAT_2;
}
