//! The Secret of a StatefulSet: the keys of its pods and of their commands, and the revocations.
//!
//! Keys are kept, so that applying a later manifest only renews the certificates of running pods.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::SystemTime;

use mobula_net::{ClusterKey, Identity, Invitation, Revocations, Rights};
use serde_json::json;

use crate::error::{Context, Result};
use crate::launch::state::{CERTIFICATE_LIFETIME, StateDir};

/// How many pods `kubectl scale` can add.
pub(super) const SPARE_KEYS: u16 = 8;
/// The commands that can run in a pod at the same time.
const COMMAND_KEYS: usize = 4;
/// Beyond this many for all pods, each gets fewer, because a Secret holds only 1 MiB.
const ALL_COMMAND_KEYS: usize = 256;
/// Kubernetes allows this much for the annotations of an object.
const ANNOTATIONS_BYTES_MAX: usize = 256 << 10;
/// The name of the annotation of `kubectl apply`, and its JSON around the entries of a Secret with
/// the longest name and namespace.
const ANNOTATION_FRAME_BYTES: usize = 280;

/// Returns the entries of the Secret as lines of YAML.
pub(super) fn entries(state: &StateDir, set: &str, pods: u16) -> Result<String> {
    let (cluster, mut entries) = (state.cluster_key()?, Vec::new());
    let command_keys = (ALL_COMMAND_KEYS / usize::from(pods)).clamp(1, COMMAND_KEYS);
    for pod in (0..pods).map(|ordinal| format!("{set}-{ordinal}")) {
        let file = state.path.join(format!("{pod}.key"));
        if !file.exists() {
            Identity::generate().save(&file).context(file.display())?;
        }
        let identity = Identity::load(&file).context(file.display())?;
        let certificate = cluster.admit(identity.peer_key(), CERTIFICATE_LIFETIME);
        let commands = invitation(&cluster, &file.with_extension("commands"), command_keys)?;
        entries.push(format!("  {pod}.key: {}", json!(identity.secret())));
        entries.push(format!("  {pod}.cert: {}", json!(certificate.to_text())));
        entries.push(format!("  {pod}.commands: {}", json!(commands)));
    }
    let file = state.path.join("revoked");
    if file.exists() {
        let revoked = Revocations::load(&file).context(file.display())?;
        entries.push(format!("  revoked: {}", json!(revoked.to_text())));
    }
    Ok(entries.join("\n"))
}

/// Whether the copy that `kubectl apply` keeps of a Secret with these lines of YAML is too large. In
/// JSON, an entry loses three spaces, and gains two quotes and a comma.
pub(super) fn outgrow_annotation(entries: &str) -> bool {
    ANNOTATION_FRAME_BYTES + entries.lines().map(str::len).sum::<usize>() > ANNOTATIONS_BYTES_MAX
}

/// An invitation cannot be renewed. So it lasts twice as long as a certificate, and is replaced when it
/// would expire before one.
fn invitation(cluster: &ClusterKey, file: &Path, keys: usize) -> Result<String> {
    let needed_s =
        (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() + CERTIFICATE_LIFETIME).as_secs();
    let kept = fs::read_to_string(file).ok().and_then(|text| Invitation::parse(&text).ok());
    let is_usable = |kept: &Invitation| {
        kept.keys().len() == keys
            && kept
                .keys()
                .iter()
                .all(|(_, it)| it.cluster() == cluster.id() && it.expires_s() >= needed_s)
    };
    if let Some(kept) = kept.filter(is_usable) {
        return Ok(kept.secret());
    }
    let issued =
        Invitation::issue(cluster, Vec::new(), keys, 2 * CERTIFICATE_LIFETIME, &Rights::all());
    let text = issued.context(file.display())?.secret();
    let opened = File::options().write(true).create(true).truncate(true).mode(0o600).open(file);
    opened.and_then(|mut it| it.write_all(text.as_bytes())).context(file.display())?;
    Ok(text)
}
