//! Reads the messages of an earlier release of Mobula whose structs have more or fewer fields.
//!
//! They contain no names, but the receiver has the shape of the sender. It reads a struct that differs
//! as a map with the sender's names, so serde fills in defaults and skips what it does not know. Answers
//! are read without a shape, so a call whose answer differs is refused before it runs.

mod reader;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::fmt;

pub(super) use self::reader::Reader;
use super::shape::{Misfit, Node, Shape, What, misfit, quoted};
use super::trace::REPLY;

/// How the messages of another release are read.
pub struct Translation {
    /// The shape of the sender.
    theirs: Tree,
    changes: HashMap<usize, Change>,
    /// The names of the types that have a change of their own.
    changed_types: HashSet<String>,
}

/// A shape in which each place knows its parts.
struct Tree {
    nodes: Vec<Node>,
    parts: Vec<Vec<usize>>,
}

enum Change {
    /// One side has further fields.
    Fields,
    /// A message with such a value is refused, for this reason.
    Refused(String),
}

impl Translation {
    /// Compares two shapes that do not [fit](Shape::fit).
    ///
    /// # Errors
    /// Returns the first difference that is not a matter of added fields.
    pub fn new(ours: &Shape, theirs: &Shape) -> Result<Self, Misfit> {
        let (ours, mut theirs) = (Tree::of(ours), Tree::of(theirs));
        let way = Vec::from_iter(ours.nodes.first().map(|root| root.name.clone()));
        let (changes, changed_types, unseen) = Default::default();
        let mut comparison = Comparison {
            ours: &ours,
            theirs: &theirs,
            way,
            enums: Vec::new(),
            changes,
            changed_types,
            unseen,
        };
        comparison.compare(0, 0)?;
        let Comparison { changes, changed_types, unseen, .. } = comparison;
        unseen.into_iter().for_each(|at| theirs.nodes[at].what = What::Unknown);
        Ok(Self { theirs, changes, changed_types })
    }
}

impl fmt::Debug for Translation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Translation").field(&self.changed_types).finish()
    }
}

impl Tree {
    fn of(shape: &Shape) -> Self {
        let nodes = shape.nodes().to_vec();
        let (mut parts, mut open) = (vec![Vec::new(); nodes.len()], Vec::<usize>::new());
        for at in 0..nodes.len() {
            while open.pop_if(|last| parts[*last].len() >= nodes[*last].parts as usize).is_some() {}
            if let Some(&parent) = open.last() {
                parts[parent].push(at);
            }
            open.push(at);
        }
        Self { nodes, parts }
    }

    fn labels(&self, at: usize) -> Vec<&str> {
        self.parts[at].iter().map(|&part| self.nodes[part].label.as_str()).collect()
    }

    /// Whether a value has parts that come after one that could not be traced, such as a UUID.
    fn hides_parts(&self, at: usize) -> bool {
        let is_unknown = |part: &usize| self.nodes[*part].what == What::Unknown;
        let parts = &self.parts[at];
        parts.iter().skip(1).any(is_unknown) || parts.iter().any(|&part| self.hides_parts(part))
    }

    /// Whether each field has a name and a known type. An alias looks like a field of an unknown type.
    fn has_named_fields(&self, at: usize) -> bool {
        let is_named = |node: &Node| !node.label.is_empty() && node.what != What::Unknown;
        !self.parts[at].is_empty() && self.parts[at].iter().all(|&part| is_named(&self.nodes[part]))
    }
}

struct Comparison<'a> {
    ours: &'a Tree,
    theirs: &'a Tree,
    way: Vec<String>,
    /// The names of the enums around the present place.
    enums: Vec<&'a str>,
    changes: HashMap<usize, Change>,
    changed_types: HashSet<String>,
    /// The places of the sender that could not be compared.
    unseen: Vec<usize>,
}

impl Comparison<'_> {
    fn compare(&mut self, ours: usize, theirs: usize) -> Result<(), Misfit> {
        let (a, b) = (&self.ours.nodes[ours], &self.theirs.nodes[theirs]);
        if a.what == What::Unknown || b.what == What::Unknown {
            self.unseen.push(theirs);
            return Ok(());
        }
        let has_fields = matches!(a.what, What::Struct | What::Variant);
        let differs = a.parts != b.parts && a.what != What::Enum;
        if a.what != b.what || a.name != b.name || (differs && !has_fields) {
            return Err(misfit(&self.way, a.show(), b.show()));
        }
        if differs {
            return self.compare_fields(ours, theirs);
        }
        let (changes, enums) = (self.changes.len(), self.enums.len());
        self.enums.extend((a.what == What::Enum).then_some(a.name.as_str()));
        let pairs = self.ours.parts[ours].iter().zip(&self.theirs.parts[theirs]);
        for (number, (&ours, &theirs)) in pairs.enumerate() {
            self.compare_part(number, ours, theirs)?;
        }
        self.enums.truncate(enums);
        let is_hidden = || self.ours.hides_parts(ours) || self.theirs.hides_parts(theirs);
        if a.name == REPLY && (self.changes.len() > changes || is_hidden()) {
            self.refuse(theirs, misfit(&self.way, "one answer".into(), "another".into()))?;
        }
        Ok(())
    }

    fn compare_part(&mut self, number: usize, ours: usize, theirs: usize) -> Result<(), Misfit> {
        let (a, b) = (&self.ours.nodes[ours].label, &self.theirs.nodes[theirs].label);
        if a != b {
            return Err(misfit(&self.way, quoted(a), quoted(b)));
        }
        self.way.push(if a.is_empty() { number.to_string() } else { a.clone() });
        self.compare(ours, theirs)?;
        self.way.pop();
        Ok(())
    }

    /// Only one side may have further fields, since a renamed one would lose its value.
    fn compare_fields(&mut self, ours: usize, theirs: usize) -> Result<(), Misfit> {
        let their_labels = self.theirs.labels(theirs).into_iter();
        let by_label: HashMap<_, _> = their_labels.zip(&self.theirs.parts[theirs]).collect();
        let our_parts = self.ours.labels(ours).into_iter().zip(&self.ours.parts[ours]);
        let common: Vec<_> =
            our_parts.filter_map(|(label, &part)| Some((part, **by_label.get(label)?))).collect();
        let (a, b) = (&self.ours.nodes[ours], &self.theirs.nodes[theirs]);
        let are_named = self.ours.has_named_fields(ours) && self.theirs.has_named_fields(theirs);
        if !are_named || common.len() != a.parts.min(b.parts) as usize {
            return self.refuse(theirs, misfit(&self.way, a.show(), b.show()));
        }
        self.note(theirs, Change::Fields);
        common.into_iter().try_for_each(|(ours, theirs)| self.compare_part(0, ours, theirs))
    }

    /// Outside of an enum, no message would be left.
    fn refuse(&mut self, theirs: usize, misfit: Misfit) -> Result<(), Misfit> {
        if self.enums.is_empty() {
            return Err(misfit);
        }
        let Misfit { place, ours, theirs: other } = misfit;
        let why = format!("{place} is {ours} for its receiver and {other} for its sender");
        self.note(theirs, Change::Refused(why));
        Ok(())
    }

    fn note(&mut self, theirs: usize, change: Change) {
        let node = &self.theirs.nodes[theirs];
        let owner = self.enums.last().filter(|_| node.what == What::Variant);
        self.changed_types.insert(owner.map_or(node.name.as_str(), |name| name).to_owned());
        self.changes.insert(theirs, change);
    }
}
