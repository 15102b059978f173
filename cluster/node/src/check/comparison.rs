//! Lets one version of a program read made-up values of another. Internal: no promise of stability.

use std::collections::{BTreeMap, BTreeSet};

use mobula_actors::wire::named::outermost_variant;
use serde::{Deserialize, Serialize};

use super::{Described, Description, Effect, Finding, Part, TOPIC, new_of};

/// The number of findings that are kept of one type.
pub(super) const FINDINGS_MAX: usize = 10;

/// A [`Description`] as it is sent to the other version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    pub(super) types: Vec<Samples>,
    pub(super) facts: BTreeMap<String, String>,
}

/// Made-up values of one type, with names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Samples {
    pub(super) subject: String,
    pub(super) part: Part,
    pub(super) protocol: String,
    pub(super) values: Vec<Vec<u8>>,
    /// Each with the reply to which it belongs.
    pub(super) answers: Vec<(String, Vec<u8>)>,
}

/// Which version has written the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The version that runs.
    OldToNew,
    /// The version that is to be deployed.
    NewToOld,
}

/// What a new program has found out, and what the running nodes need to see of it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Rehearsal {
    /// Its types.
    pub outline: Outline,
    /// The names and the encoded specs of its trees on the cluster.
    pub trees: Vec<(String, Vec<u8>)>,
    /// What it makes of the types of the running nodes.
    pub findings: Vec<Finding>,
}

impl Rehearsal {
    /// The variable that makes a program rehearse. It names a directory with the two files below.
    pub const VARIABLE: &str = "MOBULA_CHECK";
    /// The file with the outlines of the running nodes. Its name has the version of its format.
    pub const QUESTION: &str = "running-1";
    /// The file that the program writes.
    pub const ANSWER: &str = "rehearsal-1";
}

impl Description {
    pub(crate) fn outline(&self) -> Outline {
        let samples = |((subject, part), Described { protocol, analysis, .. }): (
            &(String, Part),
            &Described,
        )| {
            Samples {
                subject: subject.clone(),
                part: *part,
                protocol: (*protocol).to_owned(),
                values: analysis.values(&self.engine),
                answers: analysis.answers(&self.engine),
            }
        };
        let types = self.types.iter().map(samples).chain(self.older.iter().cloned()).collect();
        Outline { types, facts: self.facts.clone() }
    }

    /// Returns the facts of another version, for the extensions of this version.
    pub(crate) fn facts_of(&self, other: &Outline) -> Self {
        Self::with_facts(&self.engine, other.facts.clone())
    }

    /// Reads the values of another version as this version would.
    pub(crate) fn read(&self, other: &Outline, direction: Direction) -> Vec<Finding> {
        let (has, is_related) = (|subject: &String| self.has(subject), self.is_related(other));
        let mut findings = BTreeSet::new();
        let has_names = |kind: &str| {
            let named = new_of(kind);
            has(&named) && other.types.iter().any(|theirs| theirs.subject == named)
        };
        for theirs in &other.types {
            if theirs.part == Part::Arguments && has_names(&theirs.subject) {
                continue;
            }
            match self.types.get(&(theirs.subject.clone(), theirs.part)) {
                Some(own) => findings
                    .extend(self.read_type(own, theirs, direction).into_iter().take(FINDINGS_MAX)),
                None if direction == Direction::OldToNew => {
                    findings.extend(theirs.missing(has(&theirs.subject), is_related))
                }
                None => {}
            }
        }
        if direction == Direction::NewToOld && is_related {
            findings.extend(self.topics_missing_from(other));
        }
        findings.into_iter().collect()
    }

    /// The nodes of another program in the same cluster are not being replaced.
    pub(super) fn is_related(&self, other: &Outline) -> bool {
        other.types.iter().any(|it| self.has(&it.subject) && !it.subject.starts_with(TOPIC))
    }

    fn has(&self, subject: &str) -> bool {
        self.types.keys().any(|(own, _)| own == subject)
    }

    /// A topic has a type only where it is opened, and a rehearsal starts no actor that might do so.
    fn topics_missing_from(&self, new: &Outline) -> Option<Finding> {
        let subjects = self.types.keys().map(|(subject, _)| subject);
        let missing = subjects.filter(|it| new.types.iter().all(|theirs| theirs.subject != **it));
        let names =
            Vec::from_iter(missing.filter_map(|it| it.strip_prefix(TOPIC)).take(FINDINGS_MAX));
        let text = format!("the new program has not opened {names:?} during the check");
        (!names.is_empty()).then(|| Finding::new(Effect::Unchecked, "topics", text))
    }

    /// Whether the other version sends each method of this version under the same name. If not, a method that is
    /// new to this version may be a renamed one, which is called at once.
    fn has_kept_methods(&self, own: &Described, theirs: &Samples) -> bool {
        let kept = BTreeSet::from_iter(theirs.values.iter().map(|value| outermost_variant(value)));
        own.analysis.values(&self.engine).iter().all(|it| kept.contains(&outermost_variant(it)))
    }

    fn read_type(
        &self,
        own: &Described,
        theirs: &Samples,
        direction: Direction,
    ) -> BTreeSet<Finding> {
        let (reader, writer) = match direction {
            Direction::OldToNew => ("the new program", "the running one"),
            Direction::NewToOld => ("the running program", "the new one"),
        };
        let refused = |what: &str, why: String| {
            Finding::new(
                Effect::Refused,
                theirs.title(),
                format!("{reader} would refuse {what} of {writer}: {why}"),
            )
        };
        if own.protocol != theirs.protocol {
            let why = format!("they belong to {}, and it takes {}", theirs.protocol, own.protocol);
            return BTreeSet::from([refused("all messages", why)]);
        }
        let is_state = matches!(theirs.part, Part::Checkpoints | Part::Stored);
        let has_added_methods = direction == Direction::NewToOld
            && own.has_methods
            && self.has_kept_methods(own, theirs);
        let mut findings = BTreeSet::new();
        for value in &theirs.values {
            match own.analysis.try_reading(&self.engine, value) {
                Err(why) if has_added_methods && is_unknown_method(&why) => {}
                Err(why) => findings.extend([refused("a value", why)]),
                Ok(ignored) if is_state && direction == Direction::OldToNew => {
                    let lost = |field| {
                        Finding::new(
                            Effect::Lost,
                            theirs.title(),
                            format!("the new program has no field {field}"),
                        )
                    };
                    findings.extend(ignored.into_iter().map(lost));
                }
                Ok(_) => {}
            }
        }
        if is_state && direction == Direction::OldToNew && !own.analysis.is_fully_sampled() {
            let text = "a part of its type, such as a tagged enum or a flattened struct, cannot be compared";
            findings.insert(Finding::new(Effect::Unchecked, theirs.title(), text));
        }
        for (reply, answer) in &theirs.answers {
            let why = own.analysis.try_reading_answer(&self.engine, reply, answer).err();
            findings.extend(why.map(|why| refused("an answer", why)));
        }
        findings
    }
}

/// Whether a message was refused because of its outermost variant.
fn is_unknown_method(refusal: &str) -> bool {
    let place = refusal.split_once(": unknown variant").map(|(place, _)| place);
    place.is_some_and(|place| place.split('.').count() == 2)
}

impl Samples {
    pub(super) fn title(&self) -> String {
        let part = match self.part {
            Part::Messages => "messages",
            Part::Arguments => "arguments",
            Part::Checkpoints => "checkpoints",
            Part::Stored => "state",
        };
        format!("{part} of {}", self.subject)
    }

    /// Describes that the new program lacks this type.
    fn missing(&self, has_subject: bool, is_related: bool) -> Option<Finding> {
        let (effect, text) = match self.part {
            Part::Checkpoints | Part::Stored if has_subject => {
                (Effect::Lost, "the new program saves no state for it")
            }
            Part::Stored if is_related => (Effect::Lost, "the new program does not keep it"),
            Part::Messages if is_related && !self.subject.starts_with(TOPIC) => {
                (Effect::Changed, "the new program does not receive them")
            }
            _ => return None,
        };
        Some(Finding::new(effect, self.title(), text))
    }
}
