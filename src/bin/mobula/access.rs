//! The subcommands that manage the members of a cluster: keys, certificates, invitations and revocations.

use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use mobula::actors::id::PeerKey;
use mobula::net::{
    Caps, Certificate, CertificateError, ClusterKey, Identity, Invitation, Revocations, Rights,
    Verb,
};
use mobula_command::{Launched, STATE_DEFAULT, amount, local_address_towards, size};
use mobula_net::parse_key;

/// The longest lifetime of a certificate.
const DAYS_MAX: i64 = 3_650;
const DAY: Duration = Duration::from_secs(86_400);

pub(crate) const CLUSTER_HELP: &str = "\
Cluster membership in ten lines:
  1. A cluster is defined by a secret key. Keep it offline: no node needs it.
  2. A node is defined by a secret key of its own, which never leaves its host.
  3. The cluster key signs certificates, which state a node's rights and an expiry date.
  4. Nodes exchange certificates first; a peer without a valid one is disconnected.
  5. So all nodes accept a new member at once, without any change of their files.
  6. To renew a certificate, admit the node again and replace its file while it runs.
  7. If a node's key is stolen, revoke it, and copy the revocation list to a node or two.
  8. Nodes forward a newer list at once, and disconnect the revoked nodes.
  9. If the cluster key is stolen, create a new one, and admit every node again.
 10. A node without a certificate or an allowlist accepts only local connections.

  offline$ mobula keygen --cluster cluster.key
  host$    mobula keygen node.key                     (prints PEER, the public key)
  offline$ mobula admit PEER --key cluster.key --days 90 --out node.cert
  host     Node::builder().key_file(\"node.key\").certificate(\"node.cert\").revocations(\"revoked\")
  offline$ mobula revoke PEER --key cluster.key --list revoked   (then copy it to a host)";

pub(crate) const RIGHTS_HELP: &str = "\
Rights of a member on each other member; without --may it has all of them:
  start       start actors, of --kinds and within the given limits for each node
  end         stop actors that it has a reference to
  message     send messages to actors
  watch       be notified when actors end
  locate      look up the current node of actors
  name        register names, and join groups
  find        look up names and groups
  checkpoint  send checkpoints of actors that it hosts
  members     list the members of the cluster
  objects     read objects, and keep copies of its own on other nodes

Replies need no right. A client needs message, find and locate. A node that hosts actors of others
needs checkpoint, and the rights that its actors use. A request without the matching right fails
with an error that names it. With --may, sending Python code to other nodes needs --kinds code.";

#[derive(Debug, Args)]
pub(crate) struct KeygenArgs {
    /// Create a cluster key instead of a node key.
    #[arg(long)]
    cluster: bool,
    /// The file to create. An existing file is never overwritten.
    file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct AdmitArgs {
    /// The public key of the node, as printed by `mobula keygen`, or its libp2p peer ID.
    #[arg(value_parser = peer)]
    peer: PeerKey,
    /// The secret key of the cluster.
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// The lifetime of the certificate in days.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    days: u32,
    /// The file for the certificate, which is replaced if it exists. By default the certificate is
    /// printed.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    may: RightsArgs,
}

#[derive(Debug, Args)]
pub(crate) struct GrantArgs {
    /// The public key of the member that receives the rights, as printed by `mobula keygen`.
    #[arg(value_parser = peer)]
    peer: PeerKey,
    /// The secret key of the member that delegates the rights.
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// The certificate of that member, or a grant that it holds. A chain can have at most 3 grants.
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// The lifetime of the grant in days. It ends no later than what the grant is made from.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    days: u32,
    /// The file for the grant, which is replaced if it exists. By default the grant is printed.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    may: RightsArgs,
}

#[derive(Debug, Args)]
pub(crate) struct InviteArgs {
    /// The state directory of `mobula run`, `up` or `manifest`.
    #[arg(long, value_name = "DIR", default_value = STATE_DEFAULT)]
    state: PathBuf,
    /// The lifetime of the invitation in days.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    days: u32,
    /// The number of programs that can use it at the same time.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..))]
    keys: u8,
    #[command(flatten)]
    may: RightsArgs,
}

/// The rights to give.
#[derive(Debug, Args)]
struct RightsArgs {
    /// The rights to give, such as `start,message`, or `nothing`. By default all.
    #[arg(long, value_name = "VERBS", value_parser = verbs)]
    may: Option<Verbs>,
    /// The kinds of actors that it may start, such as `shop.cart,shop.till`. By default all.
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    kinds: Option<Vec<String>>,
    /// The most cores for its actors on each node, such as 0.5.
    #[arg(long, value_name = "CORES", value_parser = thousandths)]
    cpus: Option<u64>,
    /// Memory limit for its actors on each node, such as 4GiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    memory: Option<u64>,
    /// The most GPUs for its actors on each node, such as 0.5.
    #[arg(long, value_name = "GPUS", value_parser = thousandths)]
    gpus: Option<u64>,
    /// Device memory limit for its actors on each node, such as 4GiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    vram: Option<u64>,
    /// The largest number of its actors on each node.
    #[arg(long, value_name = "N")]
    actors: Option<u64>,
}

#[derive(Clone, Debug)]
struct Verbs(Vec<Verb>);

impl RightsArgs {
    fn rights(&self) -> Result<Rights, &'static str> {
        // A certificate cannot tell these from all rights, which include `code`.
        let names_all = |Verbs(verbs): &Verbs| Verb::ALL.iter().all(|verb| verbs.contains(verb));
        if self.may.as_ref().is_some_and(names_all) && self.kinds.is_none() {
            return Err(
                "--may with every verb would also permit running code: name the kinds that the \
                member may start with --kinds, leave out a verb, or leave out --may to give all rights",
            );
        }
        let verbs = self.may.as_ref().map_or_else(|| Verb::ALL.to_vec(), |verbs| verbs.0.clone());
        let rights = Rights::of(verbs);
        let rights = match &self.kinds {
            Some(kinds) => rights.kinds(kinds.clone()),
            None => rights,
        };
        Ok(rights.caps(Caps {
            cpu_milli: self.cpus,
            memory_bytes: self.memory,
            gpu_milli: self.gpus,
            vram_bytes: self.vram,
            actors: self.actors,
        }))
    }
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The public key of the node, as printed by `mobula keygen`, or its libp2p peer ID.
    #[arg(value_parser = peer, required_unless_present = "invitation", requires_all = ["key", "list"])]
    peer: Option<PeerKey>,
    /// Revoke all keys of this invitation instead. With `-` it is read from standard input, where other
    /// users cannot see it.
    #[arg(long, value_name = "TEXT", conflicts_with = "peer")]
    invitation: Option<String>,
    /// The secret key of the cluster. For an invitation, by default that in .mobula.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// The revocation list. It is created if it does not exist, and extended otherwise. Always
    /// extend the same list: nodes ignore a list with fewer changes than the one they know. For an
    /// invitation, by default `revoked` beside the key, which `mobula run` and `manifest` use.
    #[arg(long, value_name = "FILE")]
    list: Option<PathBuf>,
    /// Revoke only certificates up to this serial, which `mobula show` prints; later ones stay
    /// valid. By default the key is revoked for good, and the node needs a new one.
    #[arg(long, value_name = "SERIAL", default_value_t = u64::MAX, hide_default_value = true)]
    up_to: u64,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// A certificate, a grant or a revocation list.
    pub(crate) file: PathBuf,
}

pub(crate) fn keygen(flags: &KeygenArgs) -> Result<String, Box<dyn Error>> {
    let at = |error| format!("{}: {error}", flags.file.display());
    if flags.cluster {
        let key = ClusterKey::generate();
        key.save(&flags.file).map_err(at)?;
        return Ok(format!("{}\n", key.id()));
    }
    let identity = Identity::generate();
    identity.save(&flags.file).map_err(at)?;
    Ok(format!("{:#}\n", identity.peer_key()))
}

pub(crate) fn admit(flags: &AdmitArgs) -> Result<String, Box<dyn Error>> {
    let (key, lifetime) = (cluster_key(&flags.key)?, DAY.saturating_mul(flags.days));
    let certificate = key.admit_with(flags.peer, lifetime, flags.may.rights()?)?;
    let text = certificate.to_text();
    let Some(out) = &flags.out else { return Ok(text) };
    replace(out, &text)?;
    Ok(about(&certificate))
}

pub(crate) fn grant(flags: &GrantArgs) -> Result<String, Box<dyn Error>> {
    let at = |file: &Path| format!("{}: ", file.display());
    let issuer = Identity::load(&flags.key).map_err(|error| at(&flags.key) + &error.to_string())?;
    let (peer, lifetime, rights) =
        (flags.peer, DAY.saturating_mul(flags.days), flags.may.rights()?);
    let granted = match mobula_net::Grant::load(&flags.from) {
        Ok(held) => held.narrow(&issuer, peer, lifetime, rights),
        Err(CertificateError::NoGrant) => {
            let own = Certificate::load(&flags.from);
            let own = own.map_err(|error| at(&flags.from) + &error.to_string())?;
            mobula_net::Grant::issue(&issuer, &own, peer, lifetime, rights)
        }
        Err(error) => Err(error),
    };
    let granted = granted.map_err(|error| at(&flags.from) + &error.to_string())?;
    let text = granted.to_text();
    let Some(out) = &flags.out else { return Ok(text) };
    replace(out, &text)?;
    Ok(about_grant(&granted))
}

pub(crate) fn invite(flags: &InviteArgs) -> Result<String, Box<dyn Error>> {
    let (cluster, lifetime) = (Launched::find(&flags.state)?, DAY.saturating_mul(flags.days));
    if local_address_towards(&cluster.addresses).is_some_and(|address| address.is_loopback()) {
        let remedy = "for other machines, start it with `mobula run --listen IP`";
        writeln!(io::stderr(), "mobula: this cluster listens only on loopback; {remedy}")?;
    }
    let (key, keys, rights) = (cluster.key()?, flags.keys.into(), flags.may.rights()?);
    Ok(Invitation::issue(&key, cluster.addresses, keys, lifetime, &rights)?.secret() + "\n")
}

pub(crate) fn revoke(flags: &RevokeArgs) -> Result<String, Box<dyn Error>> {
    let mut peers = Vec::from_iter(flags.peer);
    if let Some(text) = &flags.invitation {
        let text = if text == "-" { io::read_to_string(io::stdin())? } else { text.clone() };
        peers.extend(Invitation::parse(text.trim())?.keys().iter().map(|(key, _)| key.peer_key()));
    }
    let key_file = match &flags.key {
        Some(file) => file.clone(),
        None => Launched::find(Path::new(STATE_DEFAULT))?.state.join("cluster.key"),
    };
    let (key, file) = (cluster_key(&key_file)?, flags.list.clone());
    let file = file.unwrap_or_else(|| key_file.with_file_name("revoked"));
    let at = |error| format!("{}: {error}", file.display());
    let mut list =
        if file.exists() { Revocations::load(&file).map_err(at)? } else { key.revoke_nobody() };
    for peer in peers {
        list = list.revoke(&key, peer, flags.up_to).map_err(at)?;
    }
    replace(&file, &list.to_text())?;
    let next = match &flags.list {
        Some(_) => "copy the list to a node or two to apply it".into(),
        None => format!(
            "the nodes of `mobula run` read {}, and `mobula manifest` includes it; copy it to a node of any other cluster",
            file.display()
        ),
    };
    Ok(format!("{}{next}\n", about_list(&list)))
}

pub(crate) fn show(file: &Path) -> Result<String, Box<dyn Error>> {
    if let Ok(list) = Revocations::load(file) {
        return Ok(about_list(&list));
    }
    if let Ok(granted) = mobula_net::Grant::load(file) {
        return Ok(about_grant(&granted));
    }
    let certificate = Certificate::load(file);
    Ok(about(&certificate.map_err(|error| format!("{}: {error}", file.display()))?))
}

fn about(certificate: &Certificate) -> String {
    format!(
        "certificate of {:#}\nin cluster {}\nserial {}, expires at {}\nmay ask: {}\n",
        certificate.peer(),
        certificate.cluster(),
        certificate.serial(),
        mobula_net::utc_date(certificate.expires_s()),
        certificate.rights(),
    )
}

fn about_grant(granted: &mobula_net::Grant) -> String {
    let issuers: String = granted.issuers().map(|by| format!("given by {by:#}\n")).collect();
    let holder = granted.holder().map(|holder| format!("grant of {holder:#}\n"));
    let rights = granted.rights().map(|rights| format!("may ask: {rights}\n"));
    let times = format!(
        "serial {}, expires at {}\n",
        granted.serial(),
        mobula_net::utc_date(granted.expires_s())
    );
    holder.unwrap_or_default() + &issuers + &times + &rights.unwrap_or_default()
}

fn about_list(list: &Revocations) -> String {
    format!(
        "revocations of cluster {}\nversion {}, {} nodes\n",
        list.cluster(),
        list.version(),
        list.len()
    )
}

fn cluster_key(file: &Path) -> Result<ClusterKey, String> {
    ClusterKey::load(file).map_err(|error| format!("{}: {error}", file.display()))
}

fn thousandths(text: &str) -> Result<u64, &'static str> {
    amount(text).map(|amount| (f64::from(amount) * 1_000.0).round() as u64)
}

fn verbs(text: &str) -> Result<Verbs, String> {
    if text == "nothing" {
        return Ok(Verbs(Vec::new()));
    }
    let known = || Verb::ALL.map(|verb| verb.to_string()).join(", ");
    let verb = |word: &str| {
        Verb::parse(word).ok_or_else(|| format!("unknown right {word:?}: use some of {}", known()))
    };
    text.split(',').map(verb).collect::<Result<_, _>>().map(Verbs)
}

fn peer(text: &str) -> Result<PeerKey, String> {
    let expected = "expected a public key of 64 hexadecimal digits, as printed by `mobula keygen`";
    parse_key(text).ok_or_else(|| expected.to_owned())
}

/// Replaces a file atomically: nodes may read it at any time.
fn replace(file: &Path, text: &str) -> Result<(), String> {
    if is_secret_key(file) {
        return Err(format!("{} contains a secret key: write to another file", file.display()));
    }
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let new = file.with_file_name(name);
    let written = fs::write(&new, text).and_then(|()| fs::rename(&new, file));
    written.map_err(|error| format!("{}: {error}", file.display()))
}

fn is_secret_key(file: &Path) -> bool {
    let is_key = |text: String| {
        text.contains("mobula cluster key") || Identity::from_secret(text.trim()).is_ok()
    };
    file.is_file() && fs::read_to_string(file).is_ok_and(is_key)
}
