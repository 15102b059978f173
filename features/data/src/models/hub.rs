//! Finds the files of a model in a folder, or downloads them from the Hugging Face hub.

use std::env;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mobula_actors::{ExponentialBackoff, Fault};
use reqwest::StatusCode;

use super::settings::{self, LENGTH, MODULES, POOLING};

const WEIGHTS: &str = "onnx/model.onnx";
/// A model above 2 GB has its weights beside its graph.
const MORE_WEIGHTS: &str = "onnx/model.onnx_data";
const TOKENIZER: &str = "tokenizer.json";
const CONFIG: &str = "config.json";
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const ATTEMPTS_MAX: u32 = 5;
/// The pauses between attempts. They need no maximum, because the attempts are few.
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_millis(250), Duration::MAX);

pub(super) struct Files {
    pub(super) weights: PathBuf,
    pub(super) tokenizer: PathBuf,
    /// The folder that says how the model is applied.
    pub(super) configuration: PathBuf,
}

impl Files {
    pub(super) fn digest(&self) -> Result<String, Fault> {
        let (mut digest, more) = (blake3::Hasher::new(), self.weights.with_extension("onnx_data"));
        for file in
            [&self.weights, &self.tokenizer].into_iter().chain(more.exists().then_some(&more))
        {
            digest.update_reader(File::open(file)?)?;
        }
        Ok(digest.finalize().to_string())
    }
}

/// Blocks while another replica downloads the same model.
pub(super) async fn files(name: &str, revision: Option<&str>) -> Result<Files, Fault> {
    if Path::new(name).is_dir() {
        if revision.is_some() {
            return Err(Fault::new(format!("{name} is a folder, which has no revisions")));
        }
        return in_folder(Path::new(name));
    }
    let model = Repository::open(name, revision)?;
    for file in [WEIGHTS, TOKENIZER] {
        model.fetch(file, true).await?;
    }
    for file in [MORE_WEIGHTS, CONFIG, MODULES, POOLING, LENGTH] {
        model.fetch(file, false).await?;
    }
    let mut files = in_folder(&model.folder)?;
    // An export for ONNX usually lacks the files of sentence-transformers, but names the model that has them.
    let config = settings::read(&model.folder, CONFIG)?;
    let original =
        config["_name_or_path"].as_str().filter(|it| it.contains('/') && *it != model.name);
    if settings::read(&model.folder, POOLING)?.is_null()
        && original.is_some_and(|it| repository(it).is_ok())
    {
        drop(model);
        let original = Repository::open(original.unwrap_or_default(), None)?;
        for file in [MODULES, POOLING, LENGTH] {
            original.fetch(file, false).await?;
        }
        files.configuration = original.folder;
    }
    Ok(files)
}

fn in_folder(folder: &Path) -> Result<Files, Fault> {
    let find = |names: &[&str]| {
        let found = names.iter().map(|name| folder.join(name)).find(|file| file.is_file());
        found.ok_or_else(|| {
            Fault::new(format!("{} has no {}", folder.display(), names.join(" or ")))
        })
    };
    Ok(Files {
        weights: find(&[WEIGHTS, "model.onnx"])?,
        tokenizer: find(&[TOKENIZER])?,
        configuration: folder.into(),
    })
}

/// The local copy of one revision of a repository.
struct Repository {
    name: String,
    revision: String,
    folder: PathBuf,
    _lock: File,
}

impl Repository {
    fn open(name: &str, revision: Option<&str>) -> Result<Self, Fault> {
        let name = repository(name)?;
        let revision = revision.map(|it| it.replace('/', "%2F"));
        if revision.as_ref().is_some_and(|it| !is_name(&it.replace("%2F", "-"))) {
            return Err(Fault::new("the revision must be a commit, a tag or a branch"));
        }
        let relative =
            revision.as_ref().map_or_else(|| name.clone(), |revision| format!("{name}@{revision}"));
        let folder = cache(&relative)?;
        fs::create_dir_all(&folder)?;
        let lock = File::open(&folder)?;
        lock.lock()?;
        Ok(Self { name, revision: revision.unwrap_or_else(|| "main".into()), folder, _lock: lock })
    }

    /// An empty file records that the repository lacks a file that is not required.
    async fn fetch(&self, file: &str, is_required: bool) -> Result<(), Fault> {
        let path = self.folder.join(file);
        if path.exists() || (is_offline() && !is_required) {
            return Ok(());
        }
        let failed = |cause: &dyn std::fmt::Display, remedy| {
            Fault::new(format!("cannot download {file} of {}: {cause}; {remedy}", self.name))
        };
        if is_offline() {
            return Err(failed(&"HF_HUB_OFFLINE is set", "run once without it"));
        }
        fs::create_dir_all(path.parent().unwrap_or(&self.folder))?;
        let mut attempt = 1;
        loop {
            let Err(cause) = self.download(file, &path).await? else { return Ok(()) };
            let is_final = cause
                .status()
                .is_some_and(|it| it.is_client_error() && it != StatusCode::TOO_MANY_REQUESTS);
            match is_final {
                true if is_required => {
                    return Err(failed(
                        &cause,
                        "name a repository or a folder with an ONNX export",
                    ));
                }
                // A refusal may end, for example with a token.
                true if cause.status() != Some(StatusCode::NOT_FOUND) => return Ok(()),
                true => return Ok(fs::write(path, "")?),
                false if attempt == ATTEMPTS_MAX => {
                    return Err(failed(
                        &cause,
                        "try again, or set HF_HUB_OFFLINE=1 to use what is here",
                    ));
                }
                false => tokio::time::sleep(BACKOFF.pause(attempt)).await,
            }
            attempt += 1;
        }
    }

    /// The inner error is that of the network.
    async fn download(&self, file: &str, path: &Path) -> Result<reqwest::Result<()>, Fault> {
        crate::tls::ensure_provider();
        let hub = env::var("HF_ENDPOINT").unwrap_or_else(|_| "https://huggingface.co".into());
        let url =
            format!("{}/{}/resolve/{}/{file}", hub.trim_end_matches('/'), self.name, self.revision);
        tracing::info!(target: "mobula::data", url, "downloading");
        let request = reqwest::Client::builder().read_timeout(STALL_TIMEOUT).build()?.get(url);
        let request = token().into_iter().fold(request, reqwest::RequestBuilder::bearer_auth);
        let mut response = match request.send().await.and_then(reqwest::Response::error_for_status)
        {
            Ok(response) => response,
            Err(cause) => return Ok(Err(cause)),
        };
        let partial = self.folder.join("partial");
        let mut draft = File::create(&partial)?;
        loop {
            match response.chunk().await {
                Ok(Some(bytes)) => draft.write_all(&bytes)?,
                Ok(None) => break,
                Err(cause) => return Ok(Err(cause)),
            }
        }
        draft.sync_data()?;
        Ok(Ok(fs::rename(partial, path)?))
    }
}

fn repository(name: &str) -> Result<String, Fault> {
    let (owner, model) = name.split_once('/').unwrap_or(("Xenova", name));
    if !is_name(owner) || !is_name(model) {
        return Err(Fault::new(format!("`{name}` is neither a folder nor the name of a model")));
    }
    Ok(format!("{owner}/{model}"))
}

fn is_name(part: &str) -> bool {
    part.starts_with(char::is_alphanumeric)
        && part.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
}

fn user_cache() -> Option<PathBuf> {
    env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(env::home_dir()?.join(".cache")))
}

/// A model that is in the user's cache already stays there.
fn cache(relative: &str) -> Result<PathBuf, Fault> {
    let [home, usual] = [env::var_os("HF_HOME").map(PathBuf::from), user_cache()]
        .map(|cache| Some(cache?.join("mobula/models").join(relative)));
    let folder = usual.clone().filter(|it| it.exists()).or(home).or(usual);
    folder.ok_or_else(|| Fault::new("set HF_HOME to a folder for models"))
}

/// The token of the environment, or the one that `hf auth login` has stored.
fn token() -> Option<String> {
    let home = || {
        env::var_os("HF_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(user_cache()?.join("huggingface")))
    };
    let file =
        || env::var_os("HF_TOKEN_PATH").map(PathBuf::from).or_else(|| Some(home()?.join("token")));
    let stored =
        || fs::read_to_string(file()?).ok().filter(|_| !is_set("HF_HUB_DISABLE_IMPLICIT_TOKEN"));
    env::var("HF_TOKEN")
        .ok()
        .or_else(stored)
        .map(|it| it.trim().to_owned())
        .filter(|it| !it.is_empty())
}

fn is_offline() -> bool {
    is_set("HF_HUB_OFFLINE")
}

fn is_set(variable: &str) -> bool {
    env::var(variable)
        .is_ok_and(|it| ["1", "ON", "YES", "TRUE"].contains(&it.to_ascii_uppercase().as_str()))
}
