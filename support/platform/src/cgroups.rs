//! The control groups of this process. Other systems than Linux have none.
//!
//! Sources: Linux kernel documentation, "Control Group v2" and "Memory Resource Controller".

use std::fs;
use std::path::{Path, PathBuf};

/// Where cgroups are mounted.
pub const ROOT: &str = "/sys/fs/cgroup";
/// The controller for memory, and its folder in version 1.
const MEMORY_V1: &str = "memory";
/// How deep a cgroup path is followed towards its root.
const DEPTH_MAX: usize = 64;

/// Returns the text that names the cgroups of this process, for the functions below.
#[must_use]
pub fn own() -> String {
    fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

/// Returns the folders of the cgroup of version 2 that `own` names, and of the cgroups above it.
#[must_use]
pub fn folders(root: &Path, own: &str) -> Vec<PathBuf> {
    let path = own.lines().find_map(|line| line.strip_prefix("0::/"));
    up_to(root, path.unwrap_or_default())
}

/// The same for the memory controller of version 1, such as `4:memory:/a`. A container may see its own
/// cgroup as the root: then the folders of that path are missing, and the root has the limit.
#[must_use]
pub fn memory_folders_v1(root: &Path, own: &str) -> Vec<PathBuf> {
    let path = own.lines().find_map(|line| {
        let (_, line) = line.split_once(':')?;
        let (controllers, path) = line.split_once(":/")?;
        controllers.split(',').any(|name| name == MEMORY_V1).then_some(path)
    });
    path.map_or_default(|path| up_to(&root.join(MEMORY_V1), path))
}

/// Returns the folder at `path` below `root`, and the folders above it up to `root`.
fn up_to(root: &Path, path: &str) -> Vec<PathBuf> {
    root.join(path.trim_start_matches('/'))
        .ancestors()
        .take(DEPTH_MAX)
        .take_while(|folder| folder.starts_with(root))
        .map(Path::to_path_buf)
        .collect()
}
