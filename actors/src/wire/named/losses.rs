//! Finds what a type has lost of a value, by writing it again and comparing (NM-1).
//!
//! Serde reads tagged and untagged enums, and flattened structs, into a buffer of its own, so the reader does not
//! see what they ignore. A difference alone proves no loss, since a type may convert what it reads. So the type is
//! asked: a field is lost if spoiling it has no effect, and it was renamed if the type takes it under a new name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use super::edits::renamed;
use super::tree::{Entry, Tree};
use super::{MAP, SEQ, digests, renames};
use crate::wire::erased::{Error, Token};
use crate::wire::shape::shown;

/// Reads a value as a type would, and writes it again. Returns `None` if the type refuses it.
pub(crate) type Rewrite<'a> = dyn Fn(&[u8]) -> Option<Vec<u8>> + 'a;

/// A single byte that is no text, which hardly any type accepts.
const SPOILED: &[u8] = &[16, 1, 0xff];
/// The number of lost names that are examined in one struct, and of the places where that struct is. Each takes a
/// reading of the whole value, and names and tags can be data, of which there are thousands.
const EXAMINED_MAX: usize = 64;

struct Comparison<'a> {
    written: &'a [u8],
    rewritten: &'a [u8],
    rewrite: &'a Rewrite<'a>,
    /// The differences that have passed, where they were, and whether the type has used all fields that are gone.
    passed: BTreeMap<Difference<'a>, BTreeMap<Whereabouts<'a>, bool>>,
}

/// The fields that are gone, each with whether it has a value other than `None`, and the fields of the new struct.
type Difference<'a> = (Vec<(&'a str, bool)>, Vec<&'a str>);

/// What tells the types of two structs with the same fields apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Whereabouts<'a> {
    /// The innermost field around them.
    field: &'a str,
    /// The innermost variant, or what may be one.
    variant: &'a str,
}

type Named<'a> = (&'a str, &'a Entry<'a>);

/// The entries of a struct or a map that have names.
struct Fields<'a> {
    by_name: BTreeMap<&'a str, &'a Entry<'a>>,
    is_map: bool,
    /// The text in the first field, which is where serde puts a tag.
    tag: Option<&'a str>,
}

/// Checks a value that its type has accepted.
#[cold]
pub(super) fn check_losses(written: &[u8], rewrite: &Rewrite<'_>) -> Result<(), Error> {
    // What cannot be written again says nothing about what was read.
    let Some(rewritten) = rewrite(written).filter(|it| it != written) else { return Ok(()) };
    let (old, new) = (Tree::parse(written)?, Tree::parse(&rewritten)?);
    Comparison { written, rewritten: &rewritten, rewrite, passed: BTreeMap::new() }.compare(
        Whereabouts { field: "a number", variant: "" },
        &old,
        &new,
    )
}

impl<'a> Comparison<'a> {
    /// The two need not belong together, since a set is written in any order. So only the answers of the type count.
    fn compare(
        &mut self,
        at: Whereabouts<'a>,
        old: &'a Tree<'a>,
        new: &'a Tree<'a>,
    ) -> Result<(), Error> {
        match (old, new) {
            (Tree::Leaf(written, old), Tree::Leaf(taken, new)) if is_rounded(*old, *new) => {
                let field = shown(at.field);
                let text =
                    format!("it was written as {written}, and its reader rounds it to {taken}");
                Err(Error::new(&format!("{field}: {text}")))
            }
            (Tree::List(old), Tree::List(new)) => {
                old.iter().zip(new).try_for_each(|(old, new)| self.compare(at, old, new))
            }
            (Tree::Variant(old), Tree::Variant(new)) => {
                let at = Whereabouts { variant: old.name().unwrap_or_default(), ..at };
                self.compare(at, &old.value, &new.value)
            }
            (Tree::Map(old), Tree::Map(new)) if old.iter().any(|it| it.name().is_none()) => {
                self.compare_by_keys(at, old, new)
            }
            _ => match Fields::of(old).zip(Fields::of(new)) {
                Some((old, new)) => self.compare_fields(at, &old, &new),
                None => Ok(()),
            },
        }
    }

    /// Compares the values of maps whose keys are no texts.
    fn compare_by_keys(
        &mut self,
        at: Whereabouts<'a>,
        old: &'a [Entry<'a>],
        new: &'a [Entry<'a>],
    ) -> Result<(), Error> {
        let key = |bytes: &'a [u8], entry: &Entry<'_>| &bytes[entry.key_at..entry.value_at.start];
        let by_key = BTreeMap::from_iter(new.iter().map(|it| (key(self.rewritten, it), it)));
        old.iter().zip(new).try_for_each(|(old, at_same_place)| {
            // The keys may have got another type.
            let new = by_key.get(key(self.written, old)).copied().unwrap_or(at_same_place);
            self.compare(at, &old.value, &new.value)
        })
    }

    fn compare_fields(
        &mut self,
        at: Whereabouts<'a>,
        old: &Fields<'a>,
        new: &Fields<'a>,
    ) -> Result<(), Error> {
        let at = Whereabouts { variant: old.tag.unwrap_or(at.variant), ..at };
        let (mut gone, added) = (old.missing_from(new), new.missing_from(old));
        gone.retain(|(_, entry)| !entry.is_skipped());
        let are_used = !gone.is_empty() && self.examine_once(at, (old, new), &gone, &added)?;
        for (name, entry) in &old.by_name {
            // An alias may have led to the only new field.
            let only_new = added.first().filter(|_| are_used && added.len() == 1).map(|(_, it)| it);
            if let Some(counterpart) = new.by_name.get(name).or(only_new) {
                self.compare(Whereabouts { field: name, ..at }, &entry.value, &counterpart.value)?;
            }
        }
        Ok(())
    }

    fn examine_once(
        &mut self,
        at: Whereabouts<'a>,
        (old, new): (&Fields<'a>, &Fields<'a>),
        gone: &[Named<'a>],
        added: &[Named<'a>],
    ) -> Result<bool, Error> {
        let has_value = |entry: &Entry<'_>| !matches!(entry.value, Tree::Leaf("unit", _));
        let names = gone.iter().map(|(name, entry)| (*name, has_value(entry))).collect();
        let difference = (names, new.names());
        match self.passed.get(&difference) {
            Some(places) if places.contains_key(&at) || places.len() >= EXAMINED_MAX => {
                Ok(places.get(&at) == Some(&true))
            }
            _ => {
                let are_used = self.examine(old, new, gone, added)?;
                if new.is_map && !are_used {
                    gone.iter()
                        .filter(|(_, entry)| has_value(entry))
                        .for_each(|(name, entry)| self.warn_if_ignored(name, entry));
                }
                self.passed.entry(difference).or_default().insert(at, are_used);
                Ok(are_used)
            }
        }
    }

    /// Refuses the fields that are `gone`, unless the type has used them or has simply removed them. Returns whether
    /// it is known to have used them all.
    fn examine(
        &self,
        old: &Fields<'a>,
        new: &Fields<'a>,
        gone: &[Named<'a>],
        added: &[Named<'a>],
    ) -> Result<bool, Error> {
        let has_entries = old.is_map && !new.is_map;
        if !has_entries && added.is_empty() {
            return Ok(false);
        }
        let examined = gone.iter().take(EXAMINED_MAX);
        let lost = Vec::from_iter(examined.filter(|(name, entry)| !self.uses(name, entry)));
        for (name, entry) in &lost {
            if let Some(new) = self.successor(entry, added) {
                return Err(renames::refusal(name, new));
            }
        }
        match lost.first() {
            Some((name, _)) if has_entries => Err(renames::lost_entry(name)),
            Some((name, _)) if lost.len() == old.by_name.len() => {
                Err(renames::refusal(name, added[0].0))
            }
            _ => Ok(lost.is_empty()),
        }
    }

    /// A flattened struct is written as a map, which does not name the fields that `skip_serializing_if` leaves
    /// out. So a field that was renamed to such a field looks like a removed one, and cannot be refused.
    fn warn_if_ignored(&self, name: &str, entry: &Entry<'_>) {
        static EXAMINED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
        let mut examined = EXAMINED.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = examined.len() < EXAMINED_MAX && examined.insert(shown(name));
        drop(examined);
        if is_new && !self.uses(name, entry) {
            let name = shown(name);
            tracing::warn!(
                target: "mobula::actors",
                "the field `{name}` of a flattened struct is ignored by its reader (reported once): if the \
                 field was renamed, its value is lost, so add `#[serde(alias = \"{name}\")]`"
            );
        }
    }

    /// Returns a new field that could hold a value like that of an old field, or that has been a part of it.
    fn successor(&self, old: &'a Entry<'a>, added: &[Named<'a>]) -> Option<&'a str> {
        let parts = Fields::of(&old.value).map_or_default(|parts| parts.by_name);
        let values = [Some(&self.written[old.value_at.clone()]), plainest_like(&old.value)];
        let could_hold = |new: &str| {
            let takes = |value: &[u8]| self.rewrite_with(old, new, value).is_some();
            values.into_iter().flatten().any(takes) && self.uses(new, old)
        };
        let mut names = added.iter().map(|(new, _)| *new).take(EXAMINED_MAX);
        names.find(|new| parts.contains_key(new) || could_hold(new))
    }

    /// Whether the type reads a field of this name in the place of `entry`, be it under an alias or in a
    /// conversion of its own.
    fn uses(&self, name: &str, entry: &Entry<'_>) -> bool {
        let Some(result) = self.rewrite_with(entry, name, SPOILED) else { return true };
        let hash = |named: &[u8]| digests(named).ok().map(|(_, in_any_order)| in_any_order);
        let usual = hash(self.rewritten);
        // A default such as the present time differs in each reading.
        hash(&result) != usual && (self.rewrite)(self.written).is_some_and(|it| hash(&it) == usual)
    }

    /// Rewrites the whole value, with another name and another value for one entry.
    fn rewrite_with(&self, entry: &Entry<'_>, name: &str, value: &[u8]) -> Option<Vec<u8>> {
        let (before, behind) = (..entry.value_at.start, entry.value_at.end..);
        let changed = [&self.written[before], value, &self.written[behind]].concat();
        (self.rewrite)(&renamed(&changed, entry.key_at, name))
    }
}

impl<'a> Fields<'a> {
    fn of(tree: &'a Tree<'a>) -> Option<Self> {
        let entries = match tree {
            Tree::Struct(entries) | Tree::Map(entries) => entries,
            Tree::Variant(variant) => std::slice::from_ref(&**variant),
            _ => return None,
        };
        let by_name = entries.iter().filter_map(|entry| Some((entry.name()?, entry))).collect();
        let tag = entries.first().and_then(|first| first.value.text());
        Some(Self { by_name, is_map: matches!(tree, Tree::Map(_)), tag })
    }

    fn names(&self) -> Vec<&'a str> {
        self.by_name.keys().copied().collect()
    }

    fn missing_from(&self, other: &Self) -> Vec<Named<'a>> {
        let all = self.by_name.iter().map(|(name, entry)| (*name, *entry));
        all.filter(|(name, _)| !other.by_name.contains_key(name)).collect()
    }
}

/// Returns the value of the same sort that most types of that sort accept: the `u8` 1, or no elements.
fn plainest_like(value: &Tree<'_>) -> Option<&'static [u8]> {
    match value {
        Tree::Leaf(name, _) if renames::sort(name) == "number" => Some(&[2, 1]),
        Tree::List(_) => Some(&[SEQ, 0, 0, 0, 0]),
        Tree::Map(_) => Some(&[MAP, 0, 0, 0, 0]),
        _ => None,
    }
}

/// Whether `new` is the nearest float to a number that it cannot hold.
fn is_rounded(old: Token<'_>, new: Token<'_>) -> bool {
    let integer = match (old.widest(), new) {
        (Token::F64(old), Token::F32(new)) => return old as f32 == new && old != f64::from(new),
        (Token::U64(old), _) => i128::from(old),
        (Token::I64(old), _) => i128::from(old),
        _ => return false,
    };
    match new {
        Token::F32(new) => integer as f32 == new && integer != new as i128,
        Token::F64(new) => integer as f64 == new && integer != new as i128,
        _ => false,
    }
}
