//! Which modules of a node may name which.

use std::collections::BTreeSet;

use super::{Source, crate_paths};

/// The modules of `cluster/node/src`, each built on those before it.
const ORDER: [&str; 29] = [
    "error",
    "programs",
    "access",
    "protocol",
    "members",
    "routing",
    "monitors",
    "names",
    "groups",
    "topics",
    "objects",
    "hosting",
    "placing",
    "check",
    "trees",
    "observe",
    "extension",
    "cluster",
    "running",
    "builder",
    "config",
    "rejoin",
    "member",
    "lifecycle",
    "observer",
    "lib",
    "stopping",
    "keys",
    "roles",
];

/// What names a later module all the same, and why.
const AGAINST_IT: [(&str, &str, &str); 13] = [
    ("protocol", "members", "a message is sent through the list of peers, which receives messages"),
    ("members", "routing", "the kinds of all frames are numbered in one list"),
    ("routing", "monitors", "a reference watches its actor through what carries its messages"),
    ("routing", "hosting", "so it ends its actor"),
    ("routing", "objects", "parts of objects arrive on the same connections as messages"),
    ("routing", "observe", "an observer may send status queries and nothing else"),
    ("hosting", "trees", "a tree looks after the actors whose home died while they started"),
    ("placing", "trees", "a child keeps its place in its tree, and trees place their children"),
    ("observe", "cluster", "a status query reads the state of every module"),
    ("extension", "builder", "extensions are added to a builder"),
    ("builder", "keys", "the kinds that do not fit into the labels are listed at the start"),
    ("cluster", "keys", "the lists of kinds follow the members, as the other modules do"),
    ("error", "keys", "an error states the limit of kinds"),
];

/// Compares the imports against the order with those that have a reason.
pub(crate) fn check(sources: &[Source]) {
    let place = |module: &str| ORDER.iter().position(|other| *other == module);
    let mut found = BTreeSet::new();
    // The recorded bytes of all protocols are a test that lies beside the frames.
    let ships = |source: &&Source| !source.is_test() && !source.path.ends_with("corpus.rs");
    for source in sources.iter().filter(ships) {
        let path = source.path.trim_start_matches("cluster/node/src/");
        let module = path.split(['/', '.']).next().unwrap_or_default();
        let Some(own) = place(module) else { continue };
        for named in source.code().flat_map(crate_paths) {
            if place(named).is_some_and(|other| other > own) {
                found.insert((module.to_owned(), named.to_owned()));
            }
        }
    }
    let excused = AGAINST_IT.map(|(from, to, _)| (from.to_owned(), to.to_owned()));
    assert_eq!(found, BTreeSet::from(excused), "imports against the order of modules");
}
