//! The command `mobula`: manages the members of a cluster, and shows the state of a running one.

mod missing;
mod observe;

use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use mobula::actors::id::PeerKey;
use mobula::net::{
    self, Caps, Certificate, CertificateError, ClusterKey, Identity, Revocations, Rights, Verb,
    parse_key,
};
use mobula_command::{OBSERVE_HELP, ObserveArgs, print};

/// The longest lifetime of a certificate.
const DAYS_MAX: i64 = 3_650;
const DAY: Duration = Duration::from_secs(86_400);

const CLUSTER_HELP: &str = "\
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
  host     Node::builder().identity(\"node.key\").certificate(\"node.cert\").revocations(\"revoked\")
  offline$ mobula revoke PEER --key cluster.key --list revoked   (then copy it to a host)";

const RIGHTS_HELP: &str = "\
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

/// Manages the members of a Mobula cluster, and shows the state of a running one.
#[derive(Debug, Parser)]
#[command(name = "mobula", version, after_help = CLUSTER_HELP)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Creates a secret key in a new file with mode 0600, and prints the public key.
    #[command(after_help = CLUSTER_HELP)]
    Keygen(KeygenArgs),
    /// Makes a node a member by signing a certificate for its public key.
    #[command(after_help = CLUSTER_HELP, after_long_help = format!("{CLUSTER_HELP}\n\n{RIGHTS_HELP}"))]
    Admit(AdmitArgs),
    /// Delegates rights of one member to another, signed with the first member's key.
    #[command(after_help = RIGHTS_HELP)]
    Grant(GrantArgs),
    /// Revokes the membership of a node by adding it to the revocation list.
    #[command(after_help = CLUSTER_HELP)]
    Revoke(RevokeArgs),
    /// Verifies a certificate, a grant or a revocation list, and prints its content.
    Show(ShowArgs),
    /// Shows the nodes of a cluster and their free resources, as seen by one node.
    #[command(after_help = OBSERVE_HELP)]
    Status(ObserveArgs),
    /// Shows the supervision trees of all nodes.
    #[command(after_help = OBSERVE_HELP)]
    Tree(ObserveArgs),
    /// Shows the usage of the object stores of all nodes, and their largest objects.
    #[command(after_help = OBSERVE_HELP)]
    Objects(ObserveArgs),
    /// Shows actors that cannot be started for lack of resources: those that wait, and those that
    /// fit on no node.
    #[command(after_help = OBSERVE_HELP)]
    Pending(ObserveArgs),
    /// Shows the tasks of all nodes by name: how many wait, run, are done or have failed.
    #[cfg(feature = "tasks")]
    #[command(after_help = OBSERVE_HELP)]
    Tasks(ObserveArgs),
    /// Runs a node for the Python tasks and actors of members, and prints its addresses.
    #[cfg(feature = "tasks")]
    Python(mobula::tasks::command::PythonArgs),
    /// Runs a pipeline for the Python package.
    #[cfg(feature = "pipelines")]
    #[command(hide = true)]
    Pipeline,
    /// Serves a Python class over HTTP, in as many processes as the load needs.
    #[cfg(feature = "serve")]
    #[command(after_help = mobula::serve::command::SERVE_HELP)]
    Serve(Box<mobula::serve::command::ServeArgs>),
    /// Lists the workflows of a journal, stuck ones first, and signals, cancels or repairs them.
    #[cfg(feature = "durable")]
    Flows(mobula::durable::command::FlowsArgs),
    /// Backs up or copies a journal, or erases data in it.
    #[cfg(feature = "durable")]
    Journal(mobula::durable::command::JournalArgs),
    #[cfg(feature = "operate")]
    #[command(flatten)]
    Operate(Box<mobula::operate::command::Command>),
}

#[derive(Debug, Args)]
struct KeygenArgs {
    /// Create a cluster key instead of a node key.
    #[arg(long)]
    cluster: bool,
    /// The file to create. An existing file is never overwritten.
    file: PathBuf,
}

#[derive(Debug, Args)]
struct AdmitArgs {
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
struct GrantArgs {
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

/// The rights to give.
#[derive(Debug, Args)]
struct RightsArgs {
    /// The rights to give, such as `start,message`, or `nothing`. By default all.
    #[arg(long, value_name = "VERBS", value_parser = verbs)]
    may: Option<Verbs>,
    /// The kinds of actors that it may start, such as `shop.cart,shop.till`. By default all.
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    kinds: Option<Vec<String>>,
    /// CPU limit for its actors on each node, in thousandths of a core.
    #[arg(long, value_name = "MILLI")]
    cpu_milli: Option<u64>,
    /// Memory limit for its actors on each node, in bytes.
    #[arg(long, value_name = "BYTES")]
    memory: Option<u64>,
    /// GPU limit for its actors on each node, in thousandths of a GPU.
    #[arg(long, value_name = "MILLI")]
    gpu_milli: Option<u64>,
    /// Device memory limit for its actors on each node, in bytes.
    #[arg(long, value_name = "BYTES")]
    vram: Option<u64>,
    /// The largest number of its actors on each node.
    #[arg(long, value_name = "N")]
    actors: Option<u64>,
}

#[derive(Clone, Debug)]
struct Verbs(Vec<Verb>);

impl RightsArgs {
    fn rights(&self) -> Rights {
        let verbs = self.may.as_ref().map_or_else(|| Verb::ALL.to_vec(), |verbs| verbs.0.clone());
        let rights = Rights::of(verbs);
        let rights = match &self.kinds {
            Some(kinds) => rights.kinds(kinds.clone()),
            None => rights,
        };
        rights.caps(Caps {
            cpu_milli: self.cpu_milli,
            memory_bytes: self.memory,
            gpu_milli: self.gpu_milli,
            vram_bytes: self.vram,
            actors: self.actors,
        })
    }
}

#[derive(Debug, Args)]
struct RevokeArgs {
    /// The public key of the node, as printed by `mobula keygen`, or its libp2p peer ID.
    #[arg(value_parser = peer)]
    peer: PeerKey,
    /// The secret key of the cluster.
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// The revocation list. It is created if it does not exist, and extended otherwise. Always
    /// extend the same list: nodes ignore a list with fewer changes than the one they know.
    #[arg(long, value_name = "FILE")]
    list: PathBuf,
    /// Revoke only certificates up to this serial, which `mobula show` prints; later ones stay
    /// valid. By default the key is revoked for good, and the node needs a new one.
    #[arg(long, value_name = "SERIAL", default_value_t = u64::MAX, hide_default_value = true)]
    up_to: u64,
}

#[derive(Debug, Args)]
struct ShowArgs {
    /// A certificate, a grant or a revocation list.
    file: PathBuf,
}

fn main() -> ExitCode {
    let cli = Cli::try_parse().unwrap_or_else(|error| missing::explain(error).exit());
    let done = match cli.command {
        Command::Keygen(flags) => keygen(&flags),
        Command::Admit(flags) => admit(&flags),
        Command::Grant(flags) => grant(&flags),
        Command::Revoke(flags) => revoke(&flags),
        Command::Show(flags) => show(&flags.file),
        Command::Status(flags) => observe::status(&flags),
        Command::Tree(flags) => observe::tree(&flags),
        Command::Objects(flags) => observe::objects(&flags),
        Command::Pending(flags) => observe::pending(&flags),
        #[cfg(feature = "tasks")]
        Command::Tasks(flags) => mobula::tasks::command::tasks(&flags),
        #[cfg(feature = "tasks")]
        Command::Python(flags) => mobula::tasks::command::python(&flags),
        #[cfg(feature = "pipelines")]
        Command::Pipeline => mobula::data::command::pipeline(),
        #[cfg(feature = "serve")]
        Command::Serve(flags) => mobula::serve::command::serve(&flags).map(|()| String::new()),
        #[cfg(feature = "durable")]
        Command::Flows(flags) => mobula::durable::command::flows(&flags),
        #[cfg(feature = "durable")]
        Command::Journal(flags) => mobula::durable::command::journal(&flags),
        #[cfg(feature = "operate")]
        Command::Operate(command) => return command.run(),
    };
    match done.and_then(|said| Ok(print(&said)?)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            // Without standard error the exit code has to do.
            let _ = writeln!(io::stderr(), "mobula: {why}");
            ExitCode::FAILURE
        }
    }
}

fn keygen(flags: &KeygenArgs) -> Result<String, Box<dyn Error>> {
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

fn admit(flags: &AdmitArgs) -> Result<String, Box<dyn Error>> {
    let (key, lifetime) = (cluster_key(&flags.key)?, DAY.saturating_mul(flags.days));
    let certificate = key.admit_with(flags.peer, lifetime, flags.may.rights())?;
    let text = certificate.to_text();
    let Some(out) = &flags.out else { return Ok(text) };
    replace(out, &text)?;
    Ok(about(&certificate))
}

fn grant(flags: &GrantArgs) -> Result<String, Box<dyn Error>> {
    let at = |file: &Path| format!("{}: ", file.display());
    let issuer = Identity::load(&flags.key).map_err(|error| at(&flags.key) + &error.to_string())?;
    let (peer, lifetime, rights) = (flags.peer, DAY.saturating_mul(flags.days), flags.may.rights());
    let granted = match net::Grant::load(&flags.from) {
        Ok(held) => held.narrow(&issuer, peer, lifetime, rights),
        Err(CertificateError::NoGrant) => {
            let own = Certificate::load(&flags.from);
            let own = own.map_err(|error| at(&flags.from) + &error.to_string())?;
            net::Grant::issue(&issuer, &own, peer, lifetime, rights)
        }
        Err(error) => Err(error),
    };
    let granted = granted.map_err(|error| at(&flags.from) + &error.to_string())?;
    let text = granted.to_text();
    let Some(out) = &flags.out else { return Ok(text) };
    replace(out, &text)?;
    Ok(about_grant(&granted))
}

fn revoke(flags: &RevokeArgs) -> Result<String, Box<dyn Error>> {
    let key = cluster_key(&flags.key)?;
    let at = |error| format!("{}: {error}", flags.list.display());
    let list = if flags.list.exists() {
        Revocations::load(&flags.list).map_err(at)?
    } else {
        key.revoke_nobody()
    };
    let list = list.revoke(&key, flags.peer, flags.up_to).map_err(at)?;
    replace(&flags.list, &list.to_text())?;
    Ok(format!("{}copy the list to a node or two to apply it\n", about_list(&list)))
}

fn show(file: &Path) -> Result<String, Box<dyn Error>> {
    if let Ok(list) = Revocations::load(file) {
        return Ok(about_list(&list));
    }
    if let Ok(granted) = net::Grant::load(file) {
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
        net::utc_date(certificate.expires_s()),
        certificate.rights(),
    )
}

fn about_grant(granted: &net::Grant) -> String {
    let issuers: String = granted.issuers().map(|by| format!("given by {by:#}\n")).collect();
    let holder = granted.holder().map(|holder| format!("grant of {holder:#}\n"));
    let rights = granted.rights().map(|rights| format!("may ask: {rights}\n"));
    let times =
        format!("serial {}, expires at {}\n", granted.serial(), net::utc_date(granted.expires_s()));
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
