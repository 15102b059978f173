//! Matches the columns of an aggregate by name with the cells that earlier versions of a program have stored.
//!
//! The cells of a column stay in one *slot*, in whatever order the program lists its columns. A column is null in
//! each window of which it may have missed a part.

use super::Declaration;
use super::shape::Shape;
use crate::format::{Computed, Slot};
use crate::time::Millis;

/// Ends a stored declaration whose cells release 0.5.0 would misread, so that it refuses them.
const REARRANGED: &str = ", with columns that a deploy has changed";

/// The columns of one stage, in the order of the program.
pub(crate) struct Columns {
    pub(crate) list: Vec<Column>,
    /// What follows them in the declaration, namely the key and the windows.
    pub(crate) ending: String,
    pub(crate) shape: Shape,
}

pub(crate) struct Column {
    #[cfg_attr(
        not(feature = "python"),
        expect(dead_code, reason = "only Python declares columns")
    )]
    pub(crate) name: String,
    /// Its name and how it is computed, as in `total=sum(amount)`.
    pub(crate) text: String,
    /// The fields that it depends on, unless the user's code reads them.
    pub(crate) fields: Option<Vec<String>>,
}

/// What a deploy has done to the columns of a stage, by their names.
#[derive(Default)]
pub(crate) struct Edits {
    pub(crate) added: Vec<String>,
    pub(crate) removed: Vec<String>,
    /// These are now null in results that have been sent with a value.
    pub(crate) replaced: Vec<String>,
}

/// The fields in the input of a stage that are null up to some time, because they are new columns.
#[derive(Default)]
pub(crate) struct NewFields {
    /// Each has a name, that time, and whether this deploy has replaced it.
    list: Vec<(String, Millis, bool)>,
    /// Whether code may have used them for other fields.
    pub(crate) have_passed_code: bool,
}

impl Columns {
    /// Returns the slots of a state that only this version has written.
    pub(crate) fn slots(&self) -> Vec<Slot> {
        self.list.iter().map(|column| Slot::of(&column.text, None)).collect()
    }

    /// Returns the slots of a stored state, unless it has another key or other windows. Release 0.5.0 has noted
    /// them only in the declaration.
    pub(crate) fn stored(&self, declaration: &str, noted: &[Slot]) -> Option<Vec<Slot>> {
        let texts = declaration.trim_end_matches(REARRANGED).strip_suffix(&self.ending)?;
        if !noted.is_empty() || declaration.ends_with(REARRANGED) {
            return (!noted.is_empty()).then(|| noted.to_vec());
        }
        if self.list.iter().map(|column| &*column.text).collect::<Vec<_>>().join(", ") == texts {
            return Some(self.slots());
        }
        let texts = texts.split_inclusive("), ").map(|text| text.trim_end_matches(", "));
        texts.map(|text| text.contains('=').then(|| Slot::of(text, None))).collect()
    }

    /// Returns the declaration that is stored with these slots.
    pub(crate) fn declaration(&self, plain: &str, slots: &[Slot]) -> String {
        format!("{plain}{}", if slots == self.slots() { "" } else { REARRANGED })
    }

    /// Gives each column a slot. The state has events up to `now`, if it has any.
    pub(crate) fn arrange(
        &self,
        slots: &mut Vec<Slot>,
        now: Option<Millis>,
        lateness: Millis,
        input: &NewFields,
    ) -> Edits {
        let mut edits = Edits::default();
        for slot in slots.iter_mut().filter(|slot| slot.removed_at.is_none()) {
            if self.list.iter().all(|column| column.text != slot.column) {
                slot.removed_at = now;
                edits.removed.push(slot.name().to_owned());
            }
        }
        // Once the cells in a slot have expired, it can take another column.
        let keep = self.shape.length_max().saturating_add(lateness);
        let is_free =
            |slot: &Slot| slot.removed_at.is_some_and(|at| Some(at.saturating_add(keep)) < now);
        for column in &self.list {
            if let Some(slot) = slots.iter_mut().find(|slot| slot.holds(&column.text)) {
                let since = input.null_until(column, false);
                if since > slot.since {
                    slot.since = since;
                    edits.replaced.push(slot.name().to_owned());
                }
                continue;
            }
            let new = Slot::of(&column.text, now.max(input.null_until(column, true)));
            let was_sent = slots.iter().any(|slot| slot.name() == new.name() && !is_free(slot));
            let names = if was_sent { &mut edits.replaced } else { &mut edits.added };
            names.push(new.name().to_owned());
            match slots.iter_mut().find(|slot| is_free(slot)) {
                Some(free) => *free = new,
                None => slots.push(new),
            }
        }
        edits
    }
}

impl Edits {
    /// Whether a retraction could go another way than its result has, or take another value back (DQ-4).
    pub(crate) fn change_retractions(&self, stage: &Computed) -> bool {
        let has_code_after = stage.ways.iter().flatten().any(|(_, way)| !way.steps.is_empty());
        !self.replaced.is_empty() || (has_code_after && !self.removed.is_empty())
    }
}

impl NewFields {
    /// Returns the new fields in the results of an aggregate, with the start of the last window in which each is
    /// null.
    pub(crate) fn of(slots: &[Slot], edits: &Edits) -> Self {
        let list = slots.iter().filter(|slot| slot.removed_at.is_none()).filter_map(|slot| {
            let is_replaced = edits.replaced.iter().any(|name| name == slot.name());
            Some((slot.name().to_owned(), slot.since?, is_replaced))
        });
        Self { list: list.collect(), have_passed_code: false }
    }

    /// Follows them through a declared stage, and on to the stage of the kind `next`.
    pub(crate) fn pass(&mut self, stage: &Declaration, computed: &Computed, next: Option<&str>) {
        self.list.iter_mut().for_each(|(_, until, _)| *until = stage.missed_after(*until));
        let way = computed.ways.as_ref().zip(next).and_then(|(ways, kind)| ways.get(kind));
        self.have_passed_code |= way.is_some_and(|way| !way.steps.is_empty());
    }

    /// Returns up to when a stage can compute nothing: code may have made any field of a column that this deploy
    /// has replaced, or the `score` of a top list is null.
    pub(crate) fn spoilt_until(&self, score: Option<&String>) -> Option<Millis> {
        let spoilt = self.list.iter().filter(|(name, _, is_replaced)| {
            (*is_replaced && self.have_passed_code) || score.is_some_and(|it| lies_in(it, name))
        });
        spoilt.map(|(_, until, _)| *until).max()
    }

    /// A column that was there before a field cannot have been made of that.
    fn null_until(&self, column: &Column, is_new: bool) -> Option<Millis> {
        let is_unknown = self.have_passed_code || column.fields.is_none();
        let used = self.list.iter().filter(|(name, _, is_replaced)| {
            let mut fields = column.fields.iter().flatten();
            (is_unknown && (is_new || *is_replaced)) || fields.any(|it| lies_in(it, name))
        });
        used.map(|(_, until, _)| *until).max()
    }
}

impl Slot {
    pub(crate) fn holds(&self, column: &str) -> bool {
        self.removed_at.is_none() && self.column == column
    }

    fn of(column: &str, since: Option<Millis>) -> Self {
        Self { column: column.to_owned(), since, removed_at: None }
    }

    fn name(&self) -> &str {
        self.column.split('=').next().unwrap_or_default()
    }
}

/// Whether a field is a column, or is nested in it.
fn lies_in(field: &str, column: &str) -> bool {
    field.strip_prefix(column).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}
