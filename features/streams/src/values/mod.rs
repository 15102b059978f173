//! Gives the fields of a record the types that a stream has declared, whichever source it has come from.
//!
//! Sources differ in how they write a value: a time may be text or a number, and in CSV everything is text.
//! The conversions depend only on the record and the type, so an archive repeats them. A type of Rust asks
//! for them through serde, and one of Python through its [`Shape`].

mod deserializer;
#[cfg(feature = "python")]
mod shape;
mod value;

use std::fmt;

pub(crate) use self::deserializer::from_json;
#[cfg(feature = "python")]
pub(crate) use self::shape::Shape;

/// Why a value does not fit its type.
#[derive(Debug)]
struct Misfit {
    /// The fields and indexes that lead to it, with the innermost first.
    path: Vec<String>,
    problem: String,
}

impl Misfit {
    fn new(problem: impl Into<String>) -> Self {
        Self { path: Vec::new(), problem: problem.into() }
    }

    fn missing() -> Self {
        Self::new("there is no value")
    }

    fn within(mut self, name: impl fmt::Display) -> Self {
        self.path.push(name.to_string());
        self
    }
}

impl fmt::Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            let path: Vec<_> = self.path.iter().rev().map(String::as_str).collect();
            write!(f, "in `{}`, ", path.join("."))?;
        }
        f.write_str(&self.problem)
    }
}

impl std::error::Error for Misfit {}

impl serde::de::Error for Misfit {
    fn custom<T: fmt::Display>(problem: T) -> Self {
        Self::new(problem.to_string())
    }

    fn missing_field(name: &'static str) -> Self {
        Self::missing().within(name)
    }
}

/// Replaces `NaN`, which Python and pandas write for a missing number, by `null`. Returns `None` if there is
/// none.
pub(crate) fn without_nan(json: &str) -> Option<String> {
    json.find("NaN")?;
    let (mut valid, mut is_quoted, mut is_escaped) = (String::new(), false, false);
    for character in json.chars() {
        valid.push(character);
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        if !is_quoted && valid.ends_with("NaN") {
            valid.replace_range(valid.len() - 3.., "null");
        }
    }
    (valid != json).then_some(valid)
}
