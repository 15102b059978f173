//! What a repository promises about itself: directions, sizes, limits, citations.
//!
//! It reads the sources as text. Where a rule has an exception, the exception stands here with its
//! reason.

#[path = "tidy/layers.rs"]
mod layers;
#[path = "tidy/limits.rs"]
mod limits;
#[path = "tidy/sources.rs"]
mod sources;
#[path = "tidy/values.rs"]
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use sources::{Source, code, everything, files, read, rust_files, words};

/// Modules of crates that have several, and the modules of the same crate that each may name. Cargo
/// holds the directions between crates.
const ALLOWED: [(&str, &[&str]); 12] = [
    // The command uses the library as everybody does.
    ("src/bin", &[]),
    ("src/actors", &[]),
    ("src/fuzz", &[]),
    ("src/net", &[]),
    ("src/node", &[]),
    ("cluster/decisions/src/machine", &[]),
    ("cluster/decisions/src/gossip", &["machine"]),
    ("cluster/decisions/src/placement", &["machine"]),
    ("cluster/decisions/src/council", &["machine"]),
    ("cluster/resources/src/store", &[]),
    // A process is shown the GPU of its actors, which only `device` can name.
    ("cluster/resources/src/process", &["store", "device"]),
    ("cluster/resources/src/device", &["store"]),
];

/// Words that code of a room must not contain.
const FORBIDDEN: [(&str, &[&str]); 13] = [
    ("features/tasks/src/schedule", &["tokio", "Instant", "SystemTime", "HashMap"]),
    ("features/operate/src/scaling/planner.rs", &["tokio", "Instant", "SystemTime", "HashMap"]),
    ("cluster/decisions/src", &["tokio", "Instant", "SystemTime"]),
    ("cluster/decisions/src/gossip", &["HashMap"]),
    ("cluster/decisions/src/council", &["HashMap"]),
    ("tests/world/src", &["tokio", "Instant", "SystemTime", "HashMap"]),
    ("cluster/net/src", &["mobula_supervision"]),
    ("cluster/resources/src/store/catalog.rs", &["tokio", "Instant", "SystemTime", "HashMap"]),
    ("actors/src", &["libp2p", "mobula_supervision", "mobula"]),
    ("supervision/src", &["libp2p", "mobula"]),
    ("support/tables/src", &["tokio", "mobula", "mobula_actors"]),
    ("supervision/src/strategy", &["tokio", "Instant", "SystemTime", "HashMap"]),
    ("supervision/src/strategy.rs", &["tokio", "Instant", "SystemTime", "HashMap"]),
];

/// Where code may be unsafe: a lock-free queue, memory that processes share, what runs between fork and
/// exec, and libraries that take the sizes of matrices on trust. And of tests, the GPU that is emulated and the
/// clocks of a simulation.
const UNSAFE: [&str; 13] = [
    "actors/src/mailbox/",
    "cluster/resources/src/store/segment.rs",
    "cluster/resources/src/process/launch.rs",
    "cluster/resources/src/device/gemm.rs",
    "cluster/resources/src/device/cuda/ceiling.rs",
    "cluster/resources/src/device/cuda/kernels.rs",
    "cluster/resources/src/device/cuda/mod.rs",
    "cluster/resources/src/device/kernel.rs",
    "support/platform/src/children.rs",
    "support/platform/src/memory.rs",
    "support/platform/src/simulated.rs",
    "tests/cluster/gpus.rs",
    "tests/gpu/src/",
];

/// The folders of the crates.
const CRATES: [&str; 6] = ["src", "actors", "supervision", "cluster", "features", "support"];

/// The other folders of the repository; more may lie in a checkout.
const FOLDERS: [&str; 9] =
    [".ci", ".github", "benches", "docs", "examples", "fuzz", "python", "release", "tests"];

/// The most lines of code in a source file, its tests included. Comments and blank lines do not count.
const LINES_MAX: usize = 500;

/// Files that are longer, and why they are one file.
const LONGER: &[(&str, &str)] = &[];

/// The macros and methods that print.
const PRINTING: [&str; 7] =
    ["eprint", "eprintln", "print", "println", "write", "write_all", "writeln"];

/// Invariants that no test cites yet. Take the entry out with the test that cites it.
const UNCITED: &[&str] =
    &["I-1", "I-2", "J-2", "J-3", "J-4", "LN-1", "LN-2", "LN-3", "PG-3", "V-1"];

#[test]
fn rooms_name_only_the_rooms_they_may() {
    for source in rust_files(&["src", "cluster/decisions/src", "cluster/resources/src"]) {
        let Some((place, room)) = module_of(&source.path) else { continue };
        let allowed = ALLOWED.iter().find(|(name, _)| *name == place);
        let (_, allowed) = allowed.unwrap_or_else(|| panic!("{place} has no entry in ALLOWED"));
        for named in source.code().flat_map(crate_paths) {
            let fine = named == room || allowed.contains(&named);
            assert!(fine, "{}: {room} must not name {named}", source.path);
        }
    }
}

#[test]
fn modules_of_a_node_are_built_on_each_other_in_order() {
    layers::check(&rust_files(&["cluster/node/src"]));
}

#[test]
fn every_page_with_rust_is_compiled() {
    let manual = fs::read_to_string("src/lib.rs").unwrap();
    for Source { path: page, text } in manual_pages() {
        let included = manual.contains(&format!("include_str!(\"../{page}\")"));
        assert!(included || !text.contains("```rust"), "{page:?} is missing from `mod manual`");
        assert!(!text.contains("rust,ignore"), "{page:?} has Rust that is not compiled");
    }
}

#[test]
fn rooms_keep_away_from_what_is_not_theirs() {
    for (place, words) in FORBIDDEN {
        let sources = rust_files(&[place]);
        assert!(!sources.is_empty(), "{place} is gone: correct FORBIDDEN");
        for source in sources {
            for word in words {
                assert!(!source.uses(word), "{}: {word} has no place here", source.path);
            }
        }
    }
}

/// A method of `ActorRef` hides a user's method of the same name, so `#[mobula::actor]` refuses these names. A new
/// one would break the programs that use it.
#[test]
fn the_macro_knows_every_method_of_a_reference() {
    let mut methods = BTreeSet::new();
    for source in rust_files(&["actors/src"]) {
        let blocks =
            source.text.split("\nimpl").skip(1).filter_map(|rest| rest.split("\n}").next());
        let of_references = blocks
            .filter(|block| block.lines().next().is_some_and(|it| it.ends_with("> ActorRef<M> {")));
        for function in of_references.flat_map(|block| block.split("\n    pub fn ").skip(1)) {
            let takes_self = function.split(')').next().is_some_and(|head| head.contains("&self"));
            methods.extend(words(function).next().filter(|_| takes_self).map(str::to_owned));
        }
    }
    let text = read("actors/macros/src/parse/method.rs");
    let list = text.split("const TAKEN").nth(1).unwrap().split("];\n").next().unwrap();
    assert_eq!(methods, list.split('"').skip(1).step_by(2).map(str::to_owned).collect());
}

#[test]
fn libp2p_is_named_in_net_only() {
    for source in code() {
        if !source.path.starts_with("cluster/net/") {
            assert!(!source.uses("libp2p"), "{} names libp2p", source.path);
        }
    }
}

#[test]
fn only_the_platform_crate_asks_for_linux() {
    // A faster clock, and the limits of a cgroup: both are simply absent elsewhere.
    let homes = [
        "support/platform/",
        "actors/src/runtime/clock.rs",
        "cluster/decisions/src/placement/host.rs",
    ];
    for source in rust_files(&CRATES).iter().filter(|source| !source.path.contains("/examples/")) {
        let asks = source.uses("target_os") || source.code().any(|line| line.contains("\"/proc/"));
        let is_home = homes.iter().any(|home| source.path.starts_with(home));
        assert!(is_home || !asks, "{} needs a portable side in platform/", source.path);
    }
}

/// Everything else describes its processes with `Launch`, so that all have the same path and variables.
#[test]
fn the_command_line_of_an_interpreter_is_in_cluster_python_only() {
    // The embedder only asks Python where the library of ONNX Runtime is, and runs no code of a user.
    let homes = ["cluster/python/", "features/data/src/models/runtime.rs"];
    let is_home = |source: &&Source| homes.iter().any(|home| source.path.starts_with(home));
    for source in rust_files(&CRATES).iter().filter(|source| !is_home(source)) {
        let has =
            |parts: &[&str]| source.code().any(|line| parts.iter().any(|part| line.contains(part)));
        let has_flags = has(&["\"-c\"", "\"-m\"", "\"-u\""]) && has(&["python", "interpreter"]);
        let starts_one = has(&["main_of(", "SAFE_PATH", "::new(interpreter", "::new(&interpreter"])
            && has(&["Command::new", "Program::new"]);
        assert!(!has_flags && !starts_one, "{} starts Python: use `Launch`", source.path);
    }
}

#[test]
fn cudarc_is_named_in_device_only() {
    for source in code() {
        if !source.path.starts_with("cluster/resources/src/device/cuda/") {
            assert!(!source.uses("cudarc"), "{} names cudarc", source.path);
        }
    }
}

#[test]
fn unsafe_code_is_in_its_few_places_only() {
    for source in code() {
        let keyword = concat!("un", "safe");
        let named = source.text.lines().map(|line| line.split("//").next().unwrap_or_default());
        let found = named.flat_map(words).any(|word| word == keyword);
        let home = UNSAFE.iter().any(|place| source.path.starts_with(place));
        assert!(home || !found, "{} has {keyword} code", source.path);
    }
}

#[test]
fn no_file_is_too_long() {
    for source in code() {
        let is_code = |line: &&str| !line.is_empty() && !line.starts_with("//");
        let lines = source.text.lines().map(str::trim).filter(is_code).count();
        let excused = LONGER.iter().any(|(path, _)| *path == source.path);
        assert!(excused || lines <= LINES_MAX, "{} has {lines} lines of code", source.path);
        assert!(!excused || lines > LINES_MAX, "{} needs no excuse any more", source.path);
    }
}

/// The harness hides what a passing test prints, and the summary of a run knows only one form.
#[test]
fn tests_are_skipped_in_one_way() {
    let word = concat!("SKIP", "PED");
    for source in code().iter().filter(|source| !source.path.starts_with("tests/support/")) {
        // Code that reads such lines is fine.
        let statements = source.tests().split(';');
        let prints =
            statements.filter_map(|statement| statement.split_once(word)).any(|(before, _)| {
                let lines = before.lines().filter(|line| !line.trim().starts_with("//"));
                lines.flat_map(words).any(|word| PRINTING.contains(&word))
            });
        assert!(!prints, "{} prints {word}: call `test_support::skip`", source.path);
    }
}

#[test]
fn every_invariant_has_one_home_and_a_test_that_cites_it() {
    let sources = rust_files(&[&CRATES[..], &["tests"]].concat());
    let python = files(Path::new("python/tests"), &|name| name.ends_with(".py"));
    let mut homes = BTreeMap::new();
    for source in sources.iter().filter(|source| !source.is_test()) {
        for number in source.text.lines().filter_map(defined) {
            let other = homes.insert(number.to_owned(), &source.path);
            assert!(other.is_none(), "{number} is in {other:?} and in {}", source.path);
        }
    }
    assert!(homes.len() > 90, "only {} invariants were found", homes.len());
    let letters: BTreeSet<(&str, &str)> =
        homes.iter().map(|(number, path)| (letters(number), path.as_str())).collect();
    // E is split between how runs end and how messages fail: two files of one subject.
    let files = |wanted: &str| letters.iter().filter(|(letters, _)| *letters == wanted).count();
    for (letters, path) in letters.iter().filter(|(letters, _)| *letters != "E") {
        assert_eq!(files(letters), 1, "{letters} of {path} is used by another room");
    }
    let citing = sources.iter().chain(&python).filter(|source| source.path != "tests/tidy.rs");
    let cited: BTreeSet<&str> =
        citing.flat_map(|source| words(source.tests())).filter(|word| is_number(word)).collect();
    let excused = |number: &str| UNCITED.contains(&number);
    let missing: Vec<_> = homes
        .keys()
        .filter(|number| !cited.contains(number.as_str()) && !excused(number))
        .collect();
    assert!(missing.is_empty(), "no test cites {missing:?}");
    let stale: Vec<_> = UNCITED
        .iter()
        .filter(|number| cited.contains(*number) || !homes.contains_key(**number))
        .collect();
    assert!(stale.is_empty(), "take {stale:?} out of UNCITED");
}

#[test]
fn every_invariant_that_the_architecture_names_exists() {
    let homes: BTreeSet<String> = rust_files(&CRATES)
        .iter()
        .flat_map(|source| source.text.lines().filter_map(defined).map(str::to_owned))
        .collect();
    for page in pages() {
        for number in words(&read(&page)).filter(|word| is_number(word)) {
            assert!(homes.contains(number), "{page} names {number}");
        }
    }
}

/// What a newcomer reads first stays short.
#[test]
fn the_readme_and_the_architecture_are_short() {
    for (page, bytes_max) in [("README.md", 12_000), ("ARCHITECTURE.md", 24_000)] {
        let bytes = read(page).len();
        assert!(bytes <= bytes_max, "{page} has {bytes} bytes, more than {bytes_max}");
    }
}

#[test]
fn the_glossary_has_every_status() {
    let page = read("docs/start/concepts.md");
    let rows = page.split("### Statuses").nth(1).unwrap().split("\n#").next().unwrap().lines();
    let terms: BTreeSet<&str> =
        rows.filter_map(|row| row.split('|').nth(1)).flat_map(words).collect();
    let sources = rust_files(&["supervision/src", "cluster/node/src", "features"]);
    for name in ["ChildState", "Standing", "Status", "StreamState"] {
        let head = format!("\npub enum {name} {{");
        let body = sources.iter().find_map(|source| source.text.split(&head).nth(1));
        let body = body.unwrap_or_else(|| panic!("the enum {name} is gone"));
        let lines = body.split("\n}").next().unwrap().lines().map(str::trim);
        for status in lines.filter(|line| line.starts_with(char::is_uppercase)) {
            let status = words(status).next().unwrap().to_lowercase();
            assert!(terms.contains(status.as_str()), "the glossary lacks {status:?} of {name}");
        }
    }
}

fn manual_pages() -> Vec<Source> {
    files(Path::new("docs"), &|name| name.ends_with(".md"))
}

/// All pages for readers.
fn pages() -> Vec<String> {
    let docs = manual_pages().into_iter().map(|page| page.path);
    let top = ["ARCHITECTURE.md", "README.md", "SECURITY.md", "CONTRIBUTING.md"];
    docs.chain(top.map(str::to_owned)).collect()
}

/// A page that names a file names one that exists: `src/lib.rs`, `docs/internals/wire.md`.
#[test]
fn the_files_that_the_architecture_names_exist() {
    let page = read("ARCHITECTURE.md");
    let names: BTreeSet<String> = everything(&|_| true).into_iter().map(|file| file.path).collect();
    let named = page.split('`').skip(1).step_by(2).filter(|text| text.ends_with(".rs"));
    for named in named {
        let exists = names.iter().any(|path| path.ends_with(&format!("/{named}")) || path == named);
        assert!(exists, "ARCHITECTURE.md names {named}");
    }
}

#[test]
fn no_file_names_a_place_on_somebodys_machine() {
    let places = ["home", "root", "work", "Users", "tmp"].map(|place| format!("/{place}/"));
    let index = "registry+https://github.com/rust-lang/crates.io-index";
    for source in everything(&|name| !name.ends_with(".lock")) {
        for place in &places {
            assert!(!source.text.contains(place), "{} names {place}", source.path);
        }
    }
    for lock in everything(&|name| name.ends_with(".lock")) {
        let sources = lock.text.lines().filter(|line| line.starts_with("source = "));
        for line in sources {
            assert_eq!(line, format!("source = {index:?}"), "{}", lock.path);
        }
    }
}

#[test]
fn the_table_of_limits_is_what_the_code_says() {
    let page = read("docs/reference/defaults.md");
    let table = page.split("## Limits and defaults").nth(1).unwrap();
    let table = table.split("\n## ").next().unwrap();
    let rows: BTreeMap<&str, &str> = table.lines().filter_map(row).collect();
    let code: BTreeMap<&str, String> = limits::all().into_iter().collect();
    for (name, value) in &code {
        assert_eq!(rows.get(name), Some(&value.as_str()), "{name}");
    }
    let unknown: Vec<_> = rows.keys().filter(|name| !code.contains_key(*name)).collect();
    assert!(unknown.is_empty(), "the table has {unknown:?}, which this test does not know");
    let missing: Vec<_> =
        public_limits().into_iter().filter(|name| !code.contains_key(name.as_str())).collect();
    assert!(missing.is_empty(), "limits without a row: {missing:?}");
}

/// The names of all public limits, read from the sources.
fn public_limits() -> Vec<String> {
    let mut names = Vec::new();
    for (room, file) in [
        ("actors", "actors/src/lib.rs"),
        ("supervision", "supervision/src/lib.rs"),
        ("process", "cluster/resources/src/process/mod.rs"),
        ("tables", "support/tables/src/lib.rs"),
    ] {
        let text = read(file);
        let module = text.split("pub mod limits {").nth(1).unwrap();
        let module = module.split("\n}").next().unwrap();
        names.extend(constants(module).map(|name| format!("{room}::{name}")));
    }
    names
        .extend(constants(&read("cluster/node/src/limits.rs")).map(|name| format!("node::{name}")));
    names.extend(fields("cluster/net/src/limits.rs").map(|name| format!("net::{name}")));
    // An address is no limit.
    let config = fields("cluster/decisions/src/gossip/config.rs").filter(|name| name != "address");
    names.extend(config.map(|name| format!("gossip::{name}")));
    for (room, file) in [
        ("gossip", "cluster/decisions/src/gossip/mod.rs"),
        ("placement", "cluster/decisions/src/placement/mod.rs"),
        ("store", "cluster/resources/src/store/mod.rs"),
    ] {
        let text = read(file);
        let exported = text.split(';').filter(|item| item.contains("pub use "));
        // The name of a kind or a label is no limit.
        let limits = exported
            .flat_map(constants)
            .filter(|name| !name.ends_with("_KIND") && !name.ends_with("_LABEL"));
        names.extend(limits.map(|name| format!("{room}::{name}")));
    }
    names
}

/// The words of `text` that are names of constants.
fn constants(text: &str) -> impl Iterator<Item = &str> {
    let constant =
        |word: &&str| word.len() > 2 && word.bytes().all(|b| b.is_ascii_uppercase() || b == b'_');
    words(text).filter(constant)
}

/// The public fields of the first struct in `file`.
fn fields(file: &str) -> impl Iterator<Item = String> {
    let text = read(file);
    let body = text.split("pub struct").nth(1).unwrap().split("\n}").next().unwrap();
    let field = |line: &str| line.trim().strip_prefix("pub ")?.split(':').next().map(str::to_owned);
    body.lines().filter_map(field).collect::<Vec<_>>().into_iter()
}

/// Name and value of a row of the table of limits.
fn row(line: &str) -> Option<(&str, &str)> {
    let mut cells = line.strip_prefix("| `")?.split('|');
    Some((cells.next()?.trim().strip_suffix('`')?, cells.next()?.trim()))
}

/// The path and the name of the module that a file belongs to; `None` for the root of a crate, which
/// names all.
fn module_of(path: &str) -> Option<(&str, &str)> {
    let start = path.find("src/")? + "src/".len();
    let name = path[start..].split('/').next()?.trim_end_matches(".rs");
    (name != "lib").then_some((&path[..start + name.len()], name))
}

/// The first names behind `crate::` in a line.
fn crate_paths(line: &str) -> impl Iterator<Item = &str> {
    line.split("crate::").skip(1).filter_map(|rest| words(rest).next())
}

/// The invariant that a line of a module's documentation states.
fn defined(line: &str) -> Option<&str> {
    let text = line.strip_prefix("//! ")?;
    let stated = text.strip_prefix("- ").or_else(|| text.strip_prefix("Invariant "))?;
    let number = words(stated.trim_start_matches('*')).next()?;
    (is_number(number) && stated.trim_start_matches('*').starts_with(number)).then_some(number)
}

fn letters(number: &str) -> &str {
    number.split('-').next().unwrap_or_default()
}

/// One or two capital letters, a hyphen and digits.
fn is_number(word: &str) -> bool {
    let Some((letters, digits)) = word.split_once('-') else { return false };
    (1..=2).contains(&letters.len())
        && letters.bytes().all(|b| b.is_ascii_uppercase())
        && !digits.is_empty()
        && digits.bytes().all(|b| b.is_ascii_digit())
}
