//! Bundles of the authorities whose certificates `uv` accepts from an index.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::cache::children;

/// Where Debian, Red Hat, SUSE, and Alpine and macOS keep the authorities of the system.
const SYSTEM_BUNDLES: [&str; 4] = [
    "etc/ssl/certs/ca-certificates.crt",
    "etc/pki/tls/certs/ca-bundle.crt",
    "etc/ssl/ca-bundle.pem",
    "etc/ssl/cert.pem",
];

/// Returns the bundle of the system whose files are below `root`.
pub(super) fn of_system(root: &Path) -> Option<PathBuf> {
    SYSTEM_BUNDLES.into_iter().map(|file| root.join(file)).find(|file| file.is_file())
}

/// Returns the contents of these files, and of the files in these folders, as one bundle.
pub(super) fn joined(paths: impl Iterator<Item = PathBuf>) -> Vec<u8> {
    let files = paths.flat_map(|path| children(&path).chain([path]));
    let files: BTreeSet<_> = files.filter_map(|file| file.canonicalize().ok()).collect();
    // What cannot be read adds no authority, and `uv` then names the index that it distrusts.
    let contents = Vec::from_iter(files.iter().filter_map(|file| fs::read(file).ok()));
    contents.join(&b'\n')
}
