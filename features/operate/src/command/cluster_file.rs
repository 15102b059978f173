//! The file that declares a cluster, for `mobula run`, `up`, `down`, `manifest` and `check`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use mobula_node::NodeConfig;
use mobula_node::check::Rehearsal;
use serde::Deserialize;

use super::declared::actor::DeclaredActor;
use super::declared::trial::IMPORT_FLAG;
use super::declared::{Declaration, drain_seconds, time_to_ready};
use super::manifest::Pods;
use super::service_table;
use super::words::{parsed, values_of, without};
use crate::error::{Context, Result};
use crate::launch::ssh::{RemoteNode, quote};

pub(super) const JOURNAL_VARIABLE: &str = "MOBULA_JOURNAL";
const NO_HOST: &str = "add at least one [[host]] that is not a spare";

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterFile {
    pub(super) name: String,
    /// Without one, the hosts run their own `mobula node`.
    pub(super) program: Option<PathBuf>,
    /// The path of `mobula` on the hosts.
    mobula: Option<String>,
    #[serde(default)]
    pub(super) args: Vec<String>,
    /// After parsing, it has the journal too.
    #[serde(default)]
    pub(super) env: BTreeMap<String, String>,
    /// The files with workflows and streams.
    #[serde(default)]
    apps: Vec<String>,
    /// The detached actors, as `FILE.py:NAME`.
    #[serde(default)]
    actors: Vec<String>,
    journal: Option<String>,
    #[serde(default)]
    service: Vec<toml::Table>,
    #[serde(default)]
    model: Vec<toml::Table>,
    /// What the tables `service` and `model` declare.
    #[serde(skip)]
    pub(super) services: Vec<Declaration>,
    pub(super) image: Option<String>,
    #[serde(default)]
    pub(super) pods: Vec<Pods>,
    #[serde(default)]
    pub(super) secrets: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) secret_folders: BTreeMap<String, String>,
    pub(super) http_port: Option<u16>,
    pub(super) grace_period: Option<u32>,
    ssh_command: Option<Vec<String>>,
    directory: Option<String>,
    #[serde(default, rename = "host")]
    pub(super) hosts: Vec<Host>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Host {
    ssh: String,
    name: Option<String>,
    address: Option<String>,
    port: Option<u16>,
    #[serde(default)]
    labels: Vec<String>,
    #[serde(default)]
    pub(super) spare: bool,
}

impl ClusterFile {
    pub(super) fn load(path: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(path).context(path.display())?;
        let mut file = Self::parse(&text).context(path.display())?;
        file.program = file.program.map(|program| path.with_file_name(program));
        Ok(file)
    }

    /// Like [`load`](Self::load), for the commands that need hosts.
    pub(super) fn load_with_hosts(path: &Path) -> Result<Self> {
        let file = Self::load(path)?;
        if file.hosts.is_empty() {
            return Err(NO_HOST).context(path.display());
        }
        Ok(file)
    }

    pub(super) fn app_args(&self) -> Vec<String> {
        self.apps.iter().map(|app| format!("--app={app}")).collect()
    }

    /// Returns the arguments for what keeps state, and so belongs on nodes that stay.
    pub(super) fn lasting_args(&self) -> Vec<String> {
        let actors = self.actors.iter().map(|actor| format!("--actor={actor}"));
        self.app_args().into_iter().chain(actors).collect()
    }

    /// Returns the arguments of the program, with all that the file declares.
    pub(super) fn all_args(&self) -> Vec<String> {
        let services = self.services.iter().map(Declaration::to_argument);
        self.args.iter().cloned().chain(self.lasting_args()).chain(services).collect()
    }

    /// Returns the command line of a node on this machine. `given` replaces the file's program.
    pub(super) fn local_command(&self, given: &[OsString]) -> Result<Vec<OsString>> {
        let mut command = match (given, &self.program) {
            ([], Some(program)) => {
                vec![std::path::absolute(program).context(program.display())?.into()]
            }
            ([], None) => vec![
                std::env::current_exe().context("cannot find this program")?.into(),
                "node".into(),
            ],
            _ => given.to_vec(),
        };
        let mut args = self.all_args();
        if !self.pods.is_empty() && !args.iter().any(|arg| arg.starts_with("--autoscale")) {
            // They are meant for the autoscaler that the manifest adds.
            args = without(&["--idle-timeout", "--min-nodes", "--max-nodes"], &args);
        }
        command.extend(args.into_iter().map(OsString::from));
        Ok(command)
    }

    /// Returns the seconds that a node on a host may need beyond the usual ones, to start and to stop.
    pub(super) fn extra_seconds(&self) -> (u64, u64) {
        let args = self.host_args();
        let services = Declaration::all_in(&args).unwrap_or_default();
        let closing = services.iter().map(|it| it.closing_time().as_secs()).max().unwrap_or(0);
        let start = time_to_ready(&args).as_secs();
        (start, closing + parsed::<u32>("--drain-timeout", &args).map_or(0, u64::from))
    }

    pub(super) fn remote(&self, host: &Host) -> RemoteNode {
        let base = self.directory.as_deref().unwrap_or(".local/share/mobula");
        RemoteNode {
            name: host.name().into(),
            ssh: self.ssh_command.clone().unwrap_or_else(|| vec!["ssh".into()]),
            destination: host.ssh.clone(),
            directory: format!("{}/{}/{}", base.trim_start_matches("~/"), self.name, host.name()),
        }
    }

    /// Returns the script that runs the copied `program`, or else `mobula node`, as the node of a host.
    pub(super) fn launch_script(&self, host: &Host, program: Option<&str>) -> String {
        let files = [
            ("DIR", ""),
            ("KEY", "node.key"),
            ("CERTIFICATE", "node.cert"),
            ("REVOCATIONS", "revoked"),
        ];
        let mut lines =
            Vec::from(files.map(|(name, file)| format!("export MOBULA_{name}=\"$PWD/{file}\"")));
        let own = self.variables(host).map(|(name, value)| (name.to_owned(), value));
        let variables = own.into_iter().chain(self.env.clone());
        lines.extend(variables.map(|(name, value)| format!("export {name}={}", quote(&value))));
        let args: Vec<_> = self.host_args().iter().map(|arg| quote(arg)).collect();
        let installed = || match self.mobula.as_deref().unwrap_or("mobula") {
            path if path.starts_with("~/") => format!("\"$HOME\"{} node", quote(&path[1..])),
            path => format!("{} node", quote(path)),
        };
        let program = program.map_or_else(installed, |name| format!("./{name}"));
        format!("{}\nexec {program} {}\n", lines.join("\n"), args.join(" "))
    }

    /// Returns the script that imports what a host is to declare, if anything. It joins the running node with `import.key`.
    pub(super) fn import_script(&self, host: &Host) -> Option<String> {
        let flags = format!("{IMPORT_FLAG} --key=import.key --certificate=import.cert");
        let (launch, node) = (self.launch_script(host, None), quote(&host.endpoint()));
        (self.program.is_none() && !time_to_ready(&self.host_args()).is_zero())
            .then(|| format!("{} {flags} --join={node} </dev/null\n", launch.trim_end()))
    }

    /// Returns the script that lets the copied `program` rehearse. It gets neither a key nor an address.
    pub(super) fn check_script(&self, program: &str) -> String {
        let own =
            self.env.iter().filter(|(name, _)| !NodeConfig::VARIABLES.contains(&name.as_str()));
        let variables: String =
            own.map(|(name, value)| format!("export {name}={}; ", quote(value))).collect();
        let args: Vec<_> = self.args.iter().map(|arg| quote(arg)).collect();
        format!(
            "{variables}{}=\"$PWD/check\" exec ./{program} {}",
            Rehearsal::VARIABLE,
            args.join(" ")
        )
    }

    /// A node that an update drains waits until its replicas have loaded elsewhere.
    fn host_args(&self) -> Vec<String> {
        let mut args = self.all_args();
        if self.program.is_none() && values_of("--drain-timeout", &args).next().is_none() {
            let drain = drain_seconds(&Declaration::all_in(&args).unwrap_or_default());
            args.extend(drain.map(|seconds| format!("--drain-timeout={seconds}")));
        }
        args
    }

    fn variables(&self, host: &Host) -> [(&'static str, String); 10] {
        let (spares, fixed): (Vec<_>, Vec<_>) = self.hosts.iter().partition(|host| host.spare);
        let spares: Vec<_> = spares.iter().map(|host| self.remote(host)).collect();
        let others = self.hosts.iter().filter(|other| other.name() != host.name());
        let sharing = self.hosts.iter().filter(|other| other.address() == host.address());
        let before = sharing.clone().take_while(|other| other.name() != host.name()).count();
        [
            ("MOBULA_NAME", host.name().into()),
            ("MOBULA_FIRST", fixed.first().map_or("", |first| first.name()).into()),
            ("MOBULA_LISTEN", host.endpoint()),
            ("MOBULA_ANNOUNCE", host.endpoint()),
            ("MOBULA_JOIN", others.map(Host::endpoint).collect::<Vec<_>>().join(",")),
            ("MOBULA_NODES", (fixed.len() + usize::from(host.spare)).to_string()),
            ("MOBULA_NODES_ON_HOST", sharing.count().to_string()),
            ("MOBULA_NUMBER_ON_HOST", (before + 1).to_string()),
            ("MOBULA_LABELS", host.labels.join(",")),
            ("MOBULA_SPARES", serde_json::json!(spares).to_string()),
        ]
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut file: Self = toml::from_str(text).map_err(|error| error.to_string())?;
        let services = std::mem::take(&mut file.service).into_iter().map(service_table::service);
        let models = std::mem::take(&mut file.model).into_iter().map(service_table::model);
        file.services = services.chain(models).collect::<Result<_, _>>()?;
        file.env.extend(file.journal.take().map(|journal| (JOURNAL_VARIABLE.to_owned(), journal)));
        file.check()?;
        Ok(file)
    }

    fn check(&self) -> Result<(), String> {
        let mut names = self.hosts.iter().map(Host::name).chain([self.name.as_str()]);
        if let Some(name) = names.find(|name| !is_word(name, "-_.:") || name.starts_with('.')) {
            return Err(format!("{name:?} cannot be a name: use letters, digits and hyphens"));
        }
        if let Some(name) = self.env.keys().find(|name| !is_word(name, "_")) {
            return Err(format!("{name:?} cannot be the name of an environment variable"));
        }
        if self.program.is_some() && self.mobula.is_some() {
            return Err("`mobula` is only used without `program`: remove one of them".into());
        }
        if self.program.is_some() && !(self.services.is_empty() && self.lasting_args().is_empty()) {
            return Err(
                "only `mobula node` runs services, models, `apps` and `actors`: remove them, or `program`"
                    .into(),
            );
        }
        self.actors.iter().try_for_each(|actor| DeclaredActor::parse(actor).map(drop))?;
        Declaration::check_distinct(&self.services)?;
        if !self.hosts.is_empty() && self.hosts.iter().all(|host| host.spare) {
            return Err(NO_HOST.into());
        }
        let mut seen = BTreeSet::new();
        let mut keys = self.hosts.iter().flat_map(|host| [host.name().into(), host.endpoint()]);
        if let Some(twice) = keys.find(|key: &String| !seen.insert(key.clone())) {
            return Err(format!("{twice} occurs twice: give each host its own `name` and `port`"));
        }
        Ok(())
    }
}

impl Host {
    fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_else(|| self.ssh_host())
    }

    fn address(&self) -> &str {
        self.address.as_deref().unwrap_or_else(|| self.ssh_host())
    }

    fn ssh_host(&self) -> &str {
        self.ssh.rsplit('@').next().unwrap_or_default()
    }

    fn endpoint(&self) -> String {
        format!("{}:{}", self.address(), self.port.unwrap_or(7000))
    }
}

fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str =
        "\u{feff}name = 'shop'\r\nprogram = 'shop'\r\n[[host]]\r\nssh = 'me@one'\r\n";

    #[test]
    fn a_file_from_windows_is_read() {
        assert_eq!(ClusterFile::parse(FILE).unwrap().hosts[0].endpoint(), "one:7000");
    }

    #[test]
    fn the_keys_of_a_service_become_its_flags() {
        let file = "name = 'a'\n[[service]]\ntarget = 'a.py:A'\nstart_timeout = 90\ncompress = true\n\
                    args = { text = 'b c' }\n[[model]]\ncommand = 'serve {port}'\nlisten = 9000";
        let file = ClusterFile::parse(file).unwrap();
        let words: Vec<_> = file.services.iter().map(|it| it.to_words().join("|")).collect();
        assert_eq!(words[0], "serve|a.py:A|--arg=text=b c|--compress|--start-timeout=90|--name=A");
        assert_eq!(words[1], "llm|--listen=9000|--name=llm|--|serve|{port}");
        assert_eq!(file.host_args().last().unwrap(), "--drain-timeout=600");
    }

    #[test]
    fn a_node_on_this_machine_gets_no_flags_for_the_autoscaler_of_the_pods() {
        let file =
            "name = 'a'\nargs = ['--idle-timeout', '20', '--no-jobs']\n[[pods]]\nmax_nodes = 4";
        let command = ClusterFile::parse(file).unwrap().local_command(&["node".into()]);
        assert_eq!(command.unwrap(), ["node", "--no-jobs"]);
    }

    #[test]
    fn mistakes_are_named() {
        for (addition, expected) in [
            ("prot = 1", "unknown field `prot`"),
            ("name = '../x'", "cannot be a name"),
            ("spare = true", "at least one"),
            ("[[host]]\nssh = 'you@one'", "one occurs twice"),
            ("[env]\n'A B' = ''", "environment variable"),
            ("[[service]]\ntarget = 'a.py:A'", "only `mobula node` runs"),
            ("[[service]]\nreplicas = 2", "needs a `target`"),
            ("[[pods]]\nmemory = 'much'", "expected a size"),
        ] {
            let error = ClusterFile::parse(&format!("{FILE}{addition}")).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
