//! Gives `uv` the host's settings for pip's indexes, which it does not read itself.
//!
//! - **EI-1**: A setting that `uv` has from its own variables or files wins over pip's.
//! - **EI-2**: A password in a URL is on no command line, and in no error.
//! - **EI-3**: The authorities that pip trusts add to the authorities that the host has for `uv`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::authorities;
use super::cache::children;
use super::error::{At, Result};

const PIP_KEYS: [&str; 8] = [
    "index-url",
    "extra-index-url",
    "find-links",
    "no-index",
    "trusted-host",
    "cert",
    "client-cert",
    "proxy",
];
/// With any of these variables, in upper or lower case, `uv` has a proxy of its own.
const PROXY_VARIABLES: [&str; 3] = ["ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY"];
/// The file in the project that has the authorities.
const AUTHORITIES: &str = "mobula-authorities.pem";

/// The settings of pip, by their keys.
type Settings = BTreeMap<String, String>;

/// What `uv` needs in order to look for packages where pip would. It may contain passwords.
pub(super) struct Indexes {
    pub(super) variables: Vec<(&'static str, String)>,
    /// Whether no index may be asked. `uv` has no variable for that.
    pub(super) is_disabled: bool,
}

/// Where the settings come from.
pub(super) struct Host {
    /// The variables that are not empty.
    variables: BTreeMap<String, String>,
    home: PathBuf,
    /// The root of the file system.
    root: PathBuf,
}

impl Host {
    pub(super) fn this() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .filter(|(_, value)| !value.is_empty())
            .collect();
        Self { variables, home: std::env::home_dir().unwrap_or_default(), root: "/".into() }
    }

    /// `prefix` is that of the node's interpreter, and `project` has the lock file.
    pub(super) fn indexes(&self, prefix: &Path, project: &Path) -> Result<Indexes> {
        let (pip, uv) = (self.pip_settings(prefix), self.uv_settings(project));
        let trusts_system = ["native-tls=", "system-certs="]
            .iter()
            .any(|key| uv.iter().any(|it| it.starts_with(key)));
        let bundle = if trusts_system { Vec::new() } else { self.authorities(&pip) };
        let mut indexes = self.translated(&self.unless_overruled(pip, &uv, project));
        if !bundle.is_empty() {
            let file = project.join(AUTHORITIES);
            fs::write(&file, bundle).at(&file)?;
            indexes.variables.push(("SSL_CERT_FILE", file.to_string_lossy().into_owned()));
        }
        Ok(indexes)
    }

    /// Returns those settings of pip for which neither `uv` nor the project has its own.
    fn unless_overruled(&self, mut pip: Settings, uv: &[String], project: &Path) -> Settings {
        let uv_has = |keys: &[&str]| uv.iter().any(|it| keys.iter().any(|key| it.starts_with(key)));
        let has_default = uv_has(&["index-url=", "default-index="])
            || uv.iter().any(|line| line.contains("default=true"));
        if has_default || names_index(project) {
            pip.remove("index-url");
        }
        // An extra index would come before the default one of `uv`.
        if has_default || uv_has(&["index=", "extra-index-url=", "[[index]", "[[tool.uv.index]"]) {
            pip.retain(|key, _| !["extra-index-url", "no-index"].contains(&key.as_str()));
        }
        let has_proxy =
            self.variables.keys().any(|it| PROXY_VARIABLES.contains(&&*it.to_uppercase()));
        // The proxy of pip need not lead to the index of `uv`.
        if has_default || has_proxy || uv_has(&["http-proxy=", "https-proxy="]) {
            pip.remove("proxy");
        }
        pip
    }

    fn translated(&self, pip: &Settings) -> Indexes {
        let words = |key: &str| pip.get(key).into_iter().flat_map(|it| it.split_whitespace());
        let links = words("find-links").filter_map(|link| self.located(link));
        let client_cert = pip.get("client-cert").and_then(|file| self.located(file));
        // With its scheme, a password in it is recognised in an error.
        let with_scheme =
            |url: &str| if url.contains("://") { url.into() } else { format!("http://{url}") };
        let proxy: String = words("proxy").map(with_scheme).collect();
        let variables = [
            ("UV_INDEX_URL", Vec::from_iter(words("index-url")).join(" ")),
            ("UV_EXTRA_INDEX_URL", Vec::from_iter(words("extra-index-url")).join(" ")),
            ("UV_FIND_LINKS", Vec::from_iter(links).join(",")),
            ("UV_INSECURE_HOST", Vec::from_iter(words("trusted-host")).join(" ")),
            ("SSL_CLIENT_CERT", client_cert.unwrap_or_default()),
            ("HTTP_PROXY", proxy.clone()),
            ("HTTPS_PROXY", proxy),
        ];
        let is_new = |(name, value): &(&str, String)| !value.is_empty() && self.get(name).is_none();
        Indexes {
            variables: variables.into_iter().filter(is_new).collect(),
            is_disabled: words("no-index").any(is_true),
        }
    }

    /// Returns the authorities for `uv`, or nothing if pip has no index or authority of its own.
    ///
    /// A bundle replaces the public authorities that `uv` has built in. The authorities of the
    /// system, which pip trusts too, take their place unless the host has chosen others.
    fn authorities(&self, pip: &Settings) -> Vec<u8> {
        let of_requests = ["REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"].map(|name| self.get(name));
        let of_pip = pip
            .get("cert")
            .map(String::as_str)
            .into_iter()
            .chain(of_requests.into_iter().flatten());
        let mut paths = Vec::from_iter(of_pip.filter_map(|it| self.located(it)).map(PathBuf::from));
        if paths.is_empty() && !pip.keys().any(|key| key.ends_with("index-url")) {
            return Vec::new();
        }
        let chosen = self.get("SSL_CERT_FILE").into_iter().chain(self.get("SSL_CERT_DIR"));
        let chosen = Vec::from_iter(chosen.flat_map(std::env::split_paths));
        paths.extend(authorities::of_system(&self.root).filter(|_| chosen.is_empty()));
        authorities::joined(paths.into_iter().chain(chosen))
    }

    /// As in pip, a later file wins, `[install]` wins over `[global]`, and a variable over both.
    fn pip_settings(&self, prefix: &Path) -> Settings {
        let texts = Vec::from_iter(texts_of(self.pip_files(prefix)));
        let section = |name| texts.iter().flat_map(move |text| section_of(text, name));
        let variables = PIP_KEYS.into_iter().filter_map(|key| {
            let name = format!("PIP_{}", key.to_uppercase().replace('-', "_"));
            Some((key.to_owned(), self.get(&name)?.to_owned()))
        });
        let settings = section("global").chain(section("install")).chain(variables);
        settings.filter(|(_, value)| !value.is_empty()).collect()
    }

    fn pip_files(&self, prefix: &Path) -> Vec<PathBuf> {
        let named = self.get("PIP_CONFIG_FILE").map(PathBuf::from);
        if named.as_deref() == Some(Path::new("/dev/null")) {
            return Vec::new();
        }
        let of_macos = "Library/Application Support/pip";
        let mut folders = Vec::from_iter(self.system_folders().map(|folder| folder.join("pip")));
        folders.extend([self.root.join("etc"), self.root.join(of_macos)]);
        if !named.as_ref().is_some_and(|file| file.exists()) {
            folders.extend([".pip", of_macos].map(|folder| self.home.join(folder)));
            folders.push(self.user_folder().join("pip"));
        }
        folders.push(prefix.to_owned());
        folders.iter().map(|folder| folder.join("pip.conf")).chain(named).collect()
    }

    /// Returns the lines of `uv`'s files without spaces, and its variables in the same form.
    fn uv_settings(&self, project: &Path) -> Vec<String> {
        let mut files = Vec::from_iter(self.get("UV_CONFIG_FILE").map(PathBuf::from));
        if files.is_empty() && !self.get("UV_NO_CONFIG").is_some_and(is_true) {
            let folders = self.system_folders().chain([self.root.join("etc"), self.user_folder()]);
            files.extend(folders.map(|folder| folder.join("uv/uv.toml")));
            files.extend(project.ancestors().map(|folder| folder.join("uv.toml")));
            files.push(project.join("pyproject.toml"));
        }
        let texts = Vec::from_iter(texts_of(files));
        let lines =
            texts.iter().flat_map(|text| text.lines().filter_map(|it| it.split('#').next()));
        let variables = self.variables.keys().filter_map(|name| name.strip_prefix("UV_"));
        let variables = variables.map(|name| name.to_lowercase().replace('_', "-") + "=");
        lines.map(|line| line.split_whitespace().collect()).chain(variables).collect()
    }

    /// `uv` runs in another folder, and fails on a missing one, which pip only warns of.
    fn located(&self, link: &str) -> Option<String> {
        if link.contains("://") {
            let path = link.strip_prefix("file://").filter(|path| !path.contains('%'));
            return path.is_none_or(|path| Path::new(path).exists()).then(|| link.to_owned());
        }
        let path = link.strip_prefix("~/").map_or_else(|| link.into(), |it| self.home.join(it));
        path.canonicalize().ok()?.into_os_string().into_string().ok()
    }

    fn system_folders(&self) -> impl Iterator<Item = PathBuf> {
        self.get("XDG_CONFIG_DIRS").unwrap_or("etc/xdg").split(':').map(|it| self.root.join(it))
    }

    fn user_folder(&self) -> PathBuf {
        self.get("XDG_CONFIG_HOME").map_or_else(|| self.home.join(".config"), PathBuf::from)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }
}

/// Hides the user and the password of each URL in a text. The user may be a token.
pub(super) fn without_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |hidden, part| {
        // A password with a slash makes the URL invalid, which is just when `uv` prints it.
        let url = part.split(char::is_whitespace).next().unwrap_or_default();
        let authority = url.split('/').next().unwrap_or_default();
        let end = if authority.contains(':') { url.rfind('@') } else { authority.rfind('@') };
        match end {
            Some(end) => format!("{hidden}://****{}", &part[end..]),
            None => format!("{hidden}://{part}"),
        }
    })
}

/// Whether a file of requirements names its own index, which wins in pip too.
fn names_index(project: &Path) -> bool {
    let is_option = |line: &str| ["-i", "--index-url"].iter().any(|it| line.starts_with(it));
    let files = children(project).filter(|file| file.extension().is_none_or(|it| it != "whl"));
    texts_of(files).any(|text| text.trim_start_matches('\u{feff}').lines().any(is_option))
}

/// A file that cannot be read has no settings, as in pip.
fn texts_of(files: impl IntoIterator<Item = PathBuf>) -> impl Iterator<Item = String> {
    files.into_iter().filter_map(|file| fs::read_to_string(file).ok())
}

/// Returns the settings in a section of an INI file. A line that is indented further continues one.
fn section_of(text: &str, wanted: &str) -> Vec<(String, String)> {
    let mut settings: Vec<(String, String)> = Vec::new();
    let (mut section, mut key_indent) = ("", usize::MAX);
    for line in text.lines() {
        let (indent, line) = (line.len() - line.trim_start().len(), line.trim());
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some((_, value)) = settings.last_mut().filter(|_| indent > key_indent) {
            value.extend([" ", line]);
        } else if let Some(name) = line.strip_prefix('[') {
            (section, key_indent) = (name.split(']').next().unwrap_or_default(), usize::MAX);
        } else if let Some((key, value)) = line.split_once(['=', ':']).filter(|_| section == wanted)
        {
            let key = key.trim().trim_start_matches("--").to_lowercase().replace('_', "-");
            settings.push((key, value.trim().to_owned()));
            key_indent = indent;
        }
    }
    settings
}

fn is_true(value: &str) -> bool {
    ["1", "true", "yes", "on", "y", "t"].contains(&value.to_lowercase().as_str())
}

#[cfg(test)]
mod tests;
