//! The sink that keeps nothing and notes the fields that a value leaves out.

use super::obstacles::skipped;
use crate::wire::erased::{Error, Part, Sink};

/// The names of the structs and variants that have begun and not ended, the innermost last.
#[derive(Default)]
pub(super) struct Skips(Vec<String>);

impl Sink for Skips {
    fn put(&mut self, part: Part<'_>) -> Result<(), Error> {
        match part {
            Part::Struct(name, _) => self.0.push(name.to_owned()),
            Part::StructVariant(variant, _) => {
                self.0.push(format!("{}::{}", variant.of, variant.name));
            }
            Part::SkippedField(field) => {
                skipped(format!("{}.{field}", self.0.last().map_or("", String::as_str)));
            }
            Part::FieldsEnd => drop(self.0.pop()),
            _ => {}
        }
        Ok(())
    }

    /// References and payloads can only be written as part of a message; they leave nothing out.
    fn failed(&mut self, _: Error) -> Result<(), Error> {
        Ok(())
    }
}
