//! Says what a new definition would do to the state of a running stream, for `mobula check`.

use std::collections::BTreeMap;

use mobula_node::check::{Description, Effect, Finding};
use serde::{Deserialize, Serialize};

use crate::declared::columns::NewFields;
use crate::declared::sides::Sides;
use crate::format::Computed;
use crate::graph::Graph;
use crate::steps::Fields;

/// What a version states about a stream. Later releases read it, so fields may only be added.
#[derive(Serialize, Deserialize)]
struct Outline {
    sources: Vec<String>,
    /// By kind. The types of states in Rust are compared like all stored types, and have no fields here.
    stages: BTreeMap<String, Option<Fields>>,
    /// The declarations of the declared stages.
    #[serde(default)]
    declared: BTreeMap<String, String>,
    /// All that a journal would note of them.
    #[serde(default)]
    computed: BTreeMap<String, Computed>,
    /// The kinds in their order.
    #[serde(default)]
    kinds: Vec<String>,
    #[serde(default)]
    sides: Sides,
}

pub(super) fn describe(stream: &str, graph: &Graph, program: &mut Description) {
    for stage in &graph.stages {
        stage.describe(&subject(stream, stage.kind()), program);
    }
    program.state(&fact(stream), &serde_json::to_string(&Outline::of(graph)).unwrap_or_default());
}

pub(super) fn findings(stream: &str, graph: &Graph, running: &Description) -> Vec<Finding> {
    let old = running.fact(&fact(stream)).and_then(|json| serde_json::from_str(json).ok());
    let Some(Outline { sources, stages, declared, computed, kinds, sides }) = old else {
        return Vec::new();
    };
    let (new, mut findings) = (Outline::of(graph), Vec::new());
    let mut find = |effect, text: String| findings.push(Finding::new(effect, fact(stream), text));
    for source in sources.iter().filter(|source| !new.sources.contains(source)) {
        let text = format!(
            "it would be stuck if it has read {source}, until `accept` lets it go on without that"
        );
        find(Effect::Refused, text);
    }
    for source in new.sources.iter().filter(|source| !sources.contains(source)) {
        let text = format!(
            "it also reads {source}, whose old events are late; a rollback then needs `accept`"
        );
        find(Effect::Changed, text);
    }
    for (kind, _) in stages.iter().filter(|(kind, it)| {
        (it.is_some() || declared.contains_key(*kind)) && !new.stages.contains_key(*kind)
    }) {
        find(Effect::Lost, format!("it would be stuck until `accept` deletes the state of {kind}"));
    }
    for (kind, source) in graph.moved_sources(&sides) {
        let text = format!(
            "{source} no longer feeds its side of {kind}, so it would be stuck until `accept` deletes that state"
        );
        find(Effect::Lost, text);
    }
    for (number, kind) in new.kinds.iter().enumerate() {
        let columns = graph.columns.get(&number).zip(declared.get(kind));
        let edits = columns.and_then(|(columns, former)| {
            let mut slots = columns.stored(former, &[])?;
            Some(columns.arrange(&mut slots, Some(0), 0, &NewFields::default()))
        });
        if let Some(edits) = &edits {
            for name in edits.added.iter().chain(&edits.replaced) {
                let text = format!("{kind}.{name} is null in the windows that have begun before");
                find(Effect::Changed, text);
            }
            for name in edits.removed.iter().filter(|name| !edits.replaced.contains(name)) {
                find(Effect::Changed, format!("{kind}.{name} is dropped, with its state"));
            }
        }
        if let Some((former, present)) = computed.get(kind).zip(new.computed.get(kind)) {
            let earlier = kinds.iter().take_while(|other| *other != kind);
            let earlier = earlier.filter(|it| declared.contains_key(*it) || new.kinds.contains(it));
            let is_final = former.is_rerouted_in(present)
                || edits.as_ref().is_some_and(|it| it.change_retractions(present))
                || !earlier.eq(&new.kinds[..number]);
            if former.lateness > 0 && (is_final || present.lateness == 0) {
                let which = if present.lateness == 0 { "all its" } else { "its earlier" };
                let text = format!(
                    "{kind} could no longer retract {which} results, so they are final, and their late events are left out"
                );
                find(Effect::Changed, text);
            }
        }
        match (stages.get(kind), &new.stages[kind]) {
            _ if edits.is_some() => {}
            (None, _) => find(
                Effect::Changed,
                format!(
                    "the stage {kind} begins empty, and a rollback then needs `accept`, which deletes its state"
                ),
            ),
            (Some(_), _) if declared.get(kind) != new.declared.get(kind) => {
                let [former, present] = [&declared, &new.declared]
                    .map(|it| it.get(kind).map_or("handlers", String::as_str));
                let text = format!(
                    "{kind} had {former} and has {present}, so it would be stuck until `accept` deletes its state"
                );
                find(Effect::Lost, text);
            }
            (Some(Some(old)), Some(new)) => compare(kind, old, new, &mut find),
            (Some(None), None) => {}
            (Some(_), _) => {
                find(Effect::Refused, format!("{kind} cannot read a state from another language"))
            }
        }
    }
    findings
}

fn compare(kind: &str, old: &Fields, new: &Fields, find: &mut impl FnMut(Effect, String)) {
    if let Some((former, key)) = old.key.as_ref().zip(new.key.as_ref()).filter(|(a, b)| a != b) {
        let text = format!(
            "{kind} had the key {former} and has {key}, so its events would not find their state"
        );
        find(Effect::Lost, text);
    }
    for (name, length) in &new.windows {
        if let Some(former) = old.windows.get(name).filter(|former| *former != length) {
            find(
                Effect::Changed,
                format!("{kind}.{name} had a length of {former} ms and has {length} ms"),
            );
        }
    }
    let present = |name: &String| new.renamed.get(name).unwrap_or(name).clone();
    let kept = old.types.iter().filter(|(name, _)| !new.retired.contains(name));
    let kept: BTreeMap<_, _> = kept.map(|(name, its_type)| (present(name), its_type)).collect();
    for (name, its_type) in &new.types {
        let gone = kept.iter().filter(|(name, _)| !new.types.contains_key(*name));
        let gone = gone.filter(|(_, former)| may_hold(its_type, former)).map(|it| it.0).next();
        match (kept.get(name), gone) {
            (None, Some(gone)) => find(
                Effect::Refused,
                format!(
                    "it would be stuck, since {kind} has lost `{gone}` and gained `{name}`: declare `__renamed_fields__` or `__retired_fields__`"
                ),
            ),
            (None, None) => {
                find(Effect::Changed, format!("{kind}.{name} begins with its default in each key"))
            }
            (Some(&former), _) if former != its_type => find(
                Effect::Unchecked,
                format!(
                    "{kind}.{name} was {former} and is {its_type}: it would be stuck at a stored value that does not fit"
                ),
            ),
            (Some(_), _) => {}
        }
    }
}

/// Whether a field of one type could be a renamed field of another, by the rule of `_durable/shapes.py`.
fn may_hold(its_type: &str, former: &str) -> bool {
    let shape = |name: &str| match name.split('[').next()? {
        "bool" => Some("flag"),
        "str" => Some("text"),
        "int" | "float" => Some("number"),
        "list" | "tuple" | "set" | "frozenset" | "dict" if !name.contains('|') => Some("container"),
        _ => None,
    };
    shape(its_type).zip(shape(former)).is_none_or(|(one, other)| one == other)
}

impl Outline {
    fn of(graph: &Graph) -> Self {
        let stages = graph.stages.iter().map(|it| (it.kind().to_owned(), it.declared_fields()));
        let declared = graph
            .stages
            .iter()
            .filter_map(|it| Some((it.kind().to_owned(), it.declaration()?.text.clone())));
        let computed =
            (0..).zip(graph.kinds()).filter_map(|(n, kind)| Some((kind, graph.computed(n)?)));
        Self {
            sources: graph.source_names(),
            stages: stages.collect(),
            declared: declared.collect(),
            computed: computed.collect(),
            kinds: graph.kinds(),
            sides: graph.sides(),
        }
    }
}

fn fact(stream: &str) -> String {
    format!("stream {stream}")
}

fn subject(stream: &str, kind: &str) -> String {
    format!("{kind} in the stream {stream}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_field_that_could_hold_the_value_of_a_lost_one_is_refused() {
        let fields = |name: &str, its_type: &str| Fields {
            types: [(name.to_owned(), its_type.to_owned())].into(),
            renamed: BTreeMap::new(),
            retired: Vec::new(),
            key: None,
            windows: BTreeMap::new(),
        };
        for (former, its_type, expected) in [
            ("str", "bool", Effect::Changed),
            ("list[int]", "int", Effect::Changed),
            ("int", "float", Effect::Refused),
            ("list[int] | int", "int", Effect::Refused),
            ("Decimal", "str", Effect::Refused),
        ] {
            let (old, new, mut found) =
                (fields("old", former), fields("new", its_type), Vec::new());
            compare("card", &old, &new, &mut |effect, _| found.push(effect));
            assert_eq!(found, [expected], "{former} and {its_type}");
        }
    }
}
