//! Finds the files of a model in a folder, or downloads them from the Hugging Face hub.

use std::env;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mobula_actors::Fault;

const WEIGHTS: &str = "onnx/model.onnx";
const TOKENIZER: &str = "tokenizer.json";
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Files {
    pub(super) weights: PathBuf,
    pub(super) tokenizer: PathBuf,
}

impl Files {
    pub(super) fn digest(&self) -> Result<String, Fault> {
        let mut digest = blake3::Hasher::new();
        for file in [&self.weights, &self.tokenizer] {
            digest.update_reader(File::open(file)?)?;
        }
        Ok(digest.finalize().to_string())
    }
}

/// Blocks while another replica downloads the same model.
pub(super) async fn files(name: &str) -> Result<Files, Fault> {
    if Path::new(name).is_dir() {
        return in_folder(Path::new(name));
    }
    let repository = repository(name)?;
    let folder = cache()?.join(&repository);
    fs::create_dir_all(folder.join("onnx"))?;
    let lock = File::open(&folder)?;
    lock.lock()?;
    for file in [WEIGHTS, TOKENIZER] {
        if !folder.join(file).exists() {
            download(&repository, file, &folder).await.map_err(|cause| {
                let remedy = "name a repository or a folder with an ONNX export";
                Fault::new(format!("cannot download {file} of {repository}: {cause}; {remedy}"))
            })?;
        }
    }
    in_folder(&folder)
}

fn in_folder(folder: &Path) -> Result<Files, Fault> {
    let find = |names: &[&str]| {
        let found = names.iter().map(|name| folder.join(name)).find(|file| file.is_file());
        found.ok_or_else(|| {
            Fault::new(format!("{} has no {}", folder.display(), names.join(" or ")))
        })
    };
    Ok(Files { weights: find(&[WEIGHTS, "model.onnx"])?, tokenizer: find(&[TOKENIZER])? })
}

fn repository(name: &str) -> Result<String, Fault> {
    let (owner, model) = name.split_once('/').unwrap_or(("Xenova", name));
    let is_valid = |part: &str| {
        part.starts_with(char::is_alphanumeric)
            && part.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
    };
    if !is_valid(owner) || !is_valid(model) {
        return Err(Fault::new(format!("`{name}` is neither a folder nor the name of a model")));
    }
    Ok(format!("{owner}/{model}"))
}

fn cache() -> Result<PathBuf, Fault> {
    let named = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = named.or_else(|| Some(env::home_dir()?.join(".cache")));
    Ok(cache
        .ok_or_else(|| Fault::new("set XDG_CACHE_HOME to a folder for models"))?
        .join("mobula/models"))
}

async fn download(repository: &str, file: &str, folder: &Path) -> Result<(), Fault> {
    crate::tls::ensure_provider();
    let hub = env::var("HF_ENDPOINT").unwrap_or_else(|_| "https://huggingface.co".into());
    let url = format!("{}/{repository}/resolve/main/{file}", hub.trim_end_matches('/'));
    tracing::info!(target: "mobula::data", url, "downloading");
    let mut request = reqwest::Client::builder().read_timeout(STALL_TIMEOUT).build()?.get(url);
    if let Ok(token) = env::var("HF_TOKEN") {
        request = request.bearer_auth(token);
    }
    let mut response = request.send().await?.error_for_status()?;
    let partial = folder.join("partial");
    let mut draft = File::create(&partial)?;
    while let Some(bytes) = response.chunk().await? {
        draft.write_all(&bytes)?;
    }
    draft.sync_data()?;
    Ok(fs::rename(partial, folder.join(file))?)
}
