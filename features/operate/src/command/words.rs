//! Reads and removes the flags of a command line that another command will parse.

use std::collections::BTreeMap;
use std::str::FromStr;

use mobula_actors::demand::amounts;

/// Returns the values of a flag, written as `--flag VALUE` or `--flag=VALUE`.
pub(super) fn values_of<'a>(flag: &str, words: &'a [String]) -> impl Iterator<Item = &'a str> {
    words.iter().enumerate().filter_map(move |(at, word)| match word.strip_prefix(flag)? {
        "" => words.get(at + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    })
}

/// Returns the first value of a flag that can be parsed.
pub(super) fn parsed<T: FromStr>(flag: &str, words: &[String]) -> Option<T> {
    values_of(flag, words).find_map(|value| value.parse().ok())
}

/// Returns the counters that the flags `--resource` give a node.
pub(super) fn counters(words: &[String]) -> BTreeMap<String, u64> {
    let mut counters = BTreeMap::new();
    for (name, units) in values_of("--resource", words).filter_map(|it| it.rsplit_once('=')) {
        amounts::set(&mut counters, name, amounts::to_parts(units.parse().unwrap_or(0.0)));
    }
    counters
}

/// Returns the words without these flags and their values.
pub(super) fn without(flags: &[&str], words: &[String]) -> Vec<String> {
    let (mut words, mut kept) = (words.iter(), Vec::new());
    while let Some(word) = words.next() {
        match word.split_once('=') {
            _ if flags.contains(&word.as_str()) => drop(words.next()),
            Some((flag, _)) if flags.contains(&flag) => {}
            _ => kept.push(word.clone()),
        }
    }
    kept
}
