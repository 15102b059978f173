//! Builds virtual environments with `uv`.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::{fs, io};

use mobula_actors::carrier::BoxFuture;
use mobula_actors::demand::Share;
use mobula_node::{Node, extension};
use mobula_resources::process::ChildProcess;
use mobula_resources::store::ObjectRef;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

use super::archive::Archive;
use super::cache::{Cache, InUse, children};
use super::error::{At, EnvError, Result, blocking};
use super::indexes::{Host, Indexes, without_passwords};
use super::node_packages::NodePackages;
use super::{KEEP_INSTALLED, Packages, fetch};

pub(crate) const UV_LOCK: &str = "uv.lock";
/// The file from which `uv` reads the requirements. On its command line, their URLs would be public.
const REQUIREMENTS: &str = "mobula-packages.txt";
/// How much of the end of its output an error of `uv` has.
const OUTPUT_BYTES_MAX: usize = 8 << 10;
/// Prints the fields of an [`Interpreter`], each between two zero bytes.
const DESCRIBE: &str = "from importlib.util import find_spec\n\
    folders = [find_spec(it).submodule_search_locations[0] for it in ('mobula', 'cloudpickle')]\n\
    fields = [sys.version.split()[0], sys.executable, *folders, sys.prefix, *sys.path]\n\
    print('', *fields, sep='\\0', end='\\0')";

/// The Python of the node.
struct Interpreter {
    version: String,
    executable: String,
    /// The folders of its `mobula` and `cloudpickle`.
    runtime: [String; 2],
    prefix: PathBuf,
    path: Vec<String>,
}

struct Build<'a> {
    node: &'a Node,
    cache: &'a Cache,
    packages: &'a Packages,
    files: &'a ObjectRef,
    interpreter: &'a Interpreter,
    /// What the packages are added to, unless they replace it.
    base: Option<Arc<NodePackages>>,
}

/// Runs `uv` for one virtual environment.
struct Uv<'a> {
    build: &'a Build<'a>,
    venv: &'a Path,
    /// The folder with the lock file and the wheels.
    project: &'a Path,
    indexes: Indexes,
}

/// Returns the virtual environment with these packages, which is built unless the host has it.
// Boxed, so that it is compiled only in this crate.
#[inline(never)]
pub(crate) fn install<'a>(
    node: &'a Node,
    interpreter: &'a Path,
    packages: &'a Packages,
    files: &'a ObjectRef,
) -> BoxFuture<'a, Result<InUse>> {
    Box::pin(async move {
        let interpreter = &Interpreter::describe(node, interpreter).await?;
        let path = packages.keeps_installed().then(|| interpreter.path.clone());
        let base = blocking(move || Ok(path.map(|path| Arc::new(NodePackages::on(&path))))).await?;
        let cache = &Cache::of_user()?;
        let build = Build { node, cache, packages, files, interpreter, base };
        cache.get_or_build(&build.name(), |venv| build.run(venv)).await
    })
}

impl Interpreter {
    async fn describe(node: &Node, program: &Path) -> Result<Self> {
        let mut describe = Command::new(program);
        describe.args(["-c", &[crate::SAFE_PATH, DESCRIBE].concat()]);
        let description = run(node, describe).await?;
        let fields = Vec::from_iter(description.split('\0').map(String::from));
        let [_, version, executable, mobula, cloudpickle, prefix, path @ .., _] = &fields[..]
        else {
            return Err("this is not a Python").at(program);
        };
        Ok(Self {
            version: version.clone(),
            executable: executable.clone(),
            runtime: [mobula.clone(), cloudpickle.clone()],
            prefix: prefix.into(),
            path: path.to_vec(),
        })
    }

    /// The package `uv` installs its program beside the interpreter, which may not be on the `PATH`.
    fn uv(&self) -> PathBuf {
        Some(Path::new(&self.executable).with_file_name("uv"))
            .filter(|uv| uv.exists())
            .unwrap_or_else(|| "uv".into())
    }

    /// Makes the node's own packages importable, after those that the environment has itself.
    fn link_runtime(&self, venv: &Path, site: &Path) -> io::Result<()> {
        let links = venv.join("mobula-runtime");
        fs::create_dir(&links)?;
        for package in self.runtime.iter().map(Path::new) {
            symlink(package, links.join(package.file_name().unwrap_or_default()))?;
        }
        fs::write(site.join("mobula-runtime.pth"), "../../../mobula-runtime\n")
    }
}

impl Build<'_> {
    /// Returns its name in the cache. Without a base, earlier releases have the same.
    fn name(&self) -> String {
        let Interpreter { version, executable, runtime: [mobula, cloudpickle], .. } =
            self.interpreter;
        let own = (self.packages, &[version, executable, mobula, cloudpickle][..]);
        let identity = match self.base.as_deref() {
            Some(base) => postcard::to_vec(&(own, base)),
            None => postcard::to_vec(&own),
        };
        // Encoding into a vector cannot fail.
        blake3::hash(&identity.unwrap_or_default()).to_hex()[..32].to_owned()
    }

    async fn run(&self, venv: PathBuf) -> Result<()> {
        tracing::info!(target: "mobula::environments", folder = %venv.display(), "installing packages");
        let (project, files) = (self.cache.scratch()?, fetch(self.files).await?);
        let prefix = self.interpreter.prefix.clone();
        let (indexes, project) = blocking(move || {
            Archive::unpack(&files, project.path())?;
            Ok((Host::this().indexes(&prefix, project.path())?, project))
        })
        .await?;
        let uv = Uv { build: self, venv: &venv, project: project.path(), indexes };
        let site = uv.create().await?;
        self.with_base(&site, NodePackages::add_stubs).await?;
        uv.sync().await?;
        uv.install().await?;
        self.with_base(&site, NodePackages::replace_stubs).await?;
        self.interpreter.link_runtime(&venv, &site).at(&venv)
    }

    async fn with_base(
        &self,
        site: &Path,
        step: fn(&NodePackages, &Path) -> io::Result<()>,
    ) -> Result<()> {
        let Some(base) = self.base.clone() else { return Ok(()) };
        let site = site.to_owned();
        blocking(move || step(&base, &site).at(&site)).await
    }
}

impl Uv<'_> {
    /// Creates the virtual environment, and returns its folder for packages.
    async fn create(&self) -> Result<PathBuf> {
        let mut create = self.command(&["venv", "--no-project"]);
        create.arg(self.venv);
        run(self.build.node, create).await?;
        let version = children(&self.venv.join("lib")).next();
        Ok(version.ok_or("it has no folder for packages").at(self.venv)?.join("site-packages"))
    }

    /// Installs a `uv.lock`.
    async fn sync(&self) -> Result<()> {
        if self.build.packages.lock.as_deref() != Some(UV_LOCK) {
            return Ok(());
        }
        // An exact one would remove the stubs of the node's packages.
        let sync = ["sync", "--frozen", "--no-dev", "--no-install-workspace", "--inexact"];
        run(self.build.node, self.command(&sync)).await.map(drop)
    }

    /// Installs the requirements, and any other lock file.
    async fn install(&self) -> Result<()> {
        let Packages { requirements, lock, .. } = self.build.packages;
        let mut files = Vec::from_iter(lock.as_deref().filter(|file| *file != UV_LOCK));
        let wanted = requirements.iter().map(String::as_str).filter(|it| *it != KEEP_INSTALLED);
        let wanted = Vec::from_iter(wanted);
        if !wanted.is_empty() {
            fs::write(self.project.join(REQUIREMENTS), wanted.join("\n")).at(self.project)?;
            files.push(REQUIREMENTS);
        }
        if files.is_empty() {
            return Ok(());
        }
        let mut install = self.command(&["pip", "install"]);
        install.env("UV_PYTHON", self.venv.join("bin/python"));
        install.args(files.iter().map(|file| format!("--requirements={file}")));
        install.args(self.indexes.is_disabled.then_some("--no-index"));
        run(self.build.node, install).await.map(drop)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut uv = Command::new(self.build.interpreter.uv());
        uv.args(args).current_dir(self.project).env_remove("VIRTUAL_ENV").env_remove("PYTHONPATH");
        uv.env("UV_PYTHON", &self.build.interpreter.executable).env("UV_PYTHON_DOWNLOADS", "never");
        uv.env("UV_PROJECT_ENVIRONMENT", self.venv).env("NO_COLOR", "1");
        uv.envs(self.indexes.variables.iter().cloned());
        uv
    }
}

/// Runs a command, and returns what it has printed.
async fn run(node: &Node, mut command: Command) -> Result<String> {
    let program = PathBuf::from(command.get_program());
    let finished = async {
        let (output, written) = io::pipe()?;
        let mut output = Receiver::from_owned_fd(output.into())?;
        command.stdin(Stdio::null()).stdout(written.try_clone()?).stderr(written);
        let mut child =
            ChildProcess::start(extension::engine(node), command, Share::default(), None).await?;
        let mut bytes = Vec::new();
        let (status, _) = tokio::try_join!(child.wait(), output.read_to_end(&mut bytes))?;
        io::Result::Ok((status, bytes))
    };
    let remedy = |error| format!("{error}; environments need `pip install uv` on each node");
    let (status, bytes) = finished.await.map_err(remedy).at(&program)?;
    let text = String::from_utf8_lossy(&bytes);
    if status.success() {
        return Ok(text.into_owned());
    }
    // Passwords are hidden first, since the cut may fall into a URL.
    let text = without_passwords(text.trim_end());
    let text = &text[text.ceil_char_boundary(text.len().saturating_sub(OUTPUT_BYTES_MAX))..];
    let program = program.display();
    Err(EnvError::Invalid(format!("cannot install the packages; {program} reports:\n{text}")))
}
