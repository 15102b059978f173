//! Recognises the files that hold Mobula's secret keys.
//!
//! `python/mobula/_runtime/code_archive.py` has the same rules for the data files of packages.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use mobula_net::Invitation;

/// How much of a file is looked at.
const HEAD_BYTES: u64 = 256;
/// The first lines of a cluster key, and of what `mobula manifest` prints.
const TITLES: [&str; 2] = [
    "mobula cluster key 1",
    "# This manifest contains the secret keys of the nodes. Do not commit it.",
];
/// The length of the key of a node or a journal, in hexadecimal digits.
const KEY_DIGITS: usize = 64;
/// A checksum looks like the key of a node, so only its name tells them apart.
const CHECKSUM_WORDS: [&str; 7] = ["sha2", "sha3", "blake", "checksum", ".sum", "digest", "hash"];

/// Whether a file is a cluster key, an invitation, a manifest, or the key of a node or a journal.
pub(super) fn is_key_file(path: &Path) -> io::Result<bool> {
    let mut head = Vec::new();
    File::open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    let head = String::from_utf8_lossy(&head);
    let text = head.trim();
    let is_bare_key = text.len() == KEY_DIGITS && text.bytes().all(|it| it.is_ascii_hexdigit());
    Ok(text.lines().next().is_some_and(|line| TITLES.contains(&line.trim_end()))
        || is_invitation(text)
        || is_bare_key && !is_named_as_checksum(path))
}

/// The prefix alone could also begin a YAML file. Like its parser, this accepts wrapped lines.
fn is_invitation(text: &str) -> bool {
    let is_encoded = |byte: u8| byte.is_ascii_alphanumeric() || b"-_ \t\r\n".contains(&byte);
    let rest = text.strip_prefix(Invitation::PREFIX);
    rest.is_some_and(|rest| rest.len() >= KEY_DIGITS && rest.bytes().all(is_encoded))
}

fn is_named_as_checksum(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    !name.ends_with("key") && CHECKSUM_WORDS.iter().any(|word| name.contains(word))
}
