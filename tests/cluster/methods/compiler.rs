//! Pins what the compiler says about the programs in `mistakes/` (AM-1).
//!
//! The crate `trybuild` would compile all of Mobula again for this, so the compiler is given the library that is
//! there. A line of such a program ends with `// error: TEXT` if an error that contains the text is due there.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
fn a_misuse_of_the_attribute_is_reported_at_its_line() {
    check("attributes.rs");
}

#[test]
fn a_type_that_does_not_fit_is_reported_at_its_line() {
    check("types.rs");
    check("threads.rs");
    check("borrows.rs");
}

#[test]
fn a_state_that_cannot_be_read_gets_a_warning() {
    check("warnings.rs");
}

fn check(name: &str) {
    let program =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/methods/mistakes").join(name);
    let source = std::fs::read_to_string(&program).unwrap();
    let marked = source
        .lines()
        .zip(1..)
        .filter_map(|(line, number)| Some((number, line.split_once("// error: ")?.1)));
    let (expected, found) = (BTreeMap::from_iter(marked), errors(&program));
    assert!(
        expected.keys().eq(found.keys()),
        "expected errors in {:?}, and got {found:#?}",
        expected.keys()
    );
    for (line, text) in expected {
        assert!(
            found[&line][0].contains(text),
            "line {line} should say {text:?}: {:#?}",
            found[&line]
        );
    }
}

/// Returns the errors and warnings by their lines.
fn errors(program: &Path) -> BTreeMap<usize, Vec<String>> {
    let folder = tempfile::tempdir().unwrap();
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc.args([
        "--edition=2024",
        "--crate-type=lib",
        "--emit=metadata",
        "--error-format=short",
        "-Aunused",
    ]);
    rustc.arg("--out-dir").arg(folder.path()).arg(program);
    let libraries = output_folders();
    rustc.args(libraries.iter().map(|it| format!("-Ldependency={}", it.display())));
    rustc.arg(format!("--extern=mobula={}", newest_library(&libraries).display()));
    let output = String::from_utf8(rustc.output().unwrap().stderr).unwrap();
    let mut errors = BTreeMap::<_, Vec<_>>::new();
    for line in
        output.lines().filter_map(|line| line.strip_prefix(program.to_str()?)?.strip_prefix(':'))
    {
        let (number, text) = line.split_once(':').unwrap();
        errors.entry(number.parse().unwrap()).or_default().push(text.to_owned());
    }
    assert!(!errors.is_empty(), "{output}");
    errors
}

/// Cargo builds each library and program in a folder `build/PACKAGE/HASH/out`.
fn output_folders() -> Vec<PathBuf> {
    let program = std::env::current_exe().unwrap();
    let builds = entries(program.ancestors().nth(4).unwrap()).flat_map(|it| entries(&it));
    builds.map(|it| it.join("out")).filter(|it| it.is_dir()).collect()
}

/// There is one file for each set of features that has been built, and the newest is of today's sources.
fn newest_library(folders: &[PathBuf]) -> PathBuf {
    let is_library = |path: &PathBuf| {
        let file = path.file_name().unwrap().to_string_lossy();
        file.starts_with("libmobula-") && file.ends_with(".rlib")
    };
    let files = folders.iter().flat_map(|it| entries(it)).filter(is_library);
    files.max_by_key(|path| path.metadata().unwrap().modified().unwrap()).unwrap()
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path())
}
