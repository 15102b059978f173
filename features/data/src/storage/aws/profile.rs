//! A profile in the files of AWS, as `aws-config` reads it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use aws_config::profile::ProfileSet;
use aws_runtime::env_config::EnvConfigValue;
use aws_runtime::env_config::file::{Builder, EnvConfigFileKind as Kind};
use aws_types::os_shim_internal::{Env, Fs};
use futures::FutureExt;

use super::explained;

/// With one of these, a profile stands for another identity than that of the machine.
const IDENTITY_SETTINGS: [&str; 5] =
    ["aws_access_key_id", "credential_process", "login_session", "role_arn", "sso_role_name"];

/// The values of the options that choose a profile and its files.
pub(super) type Choices = BTreeMap<String, String>;

pub(super) struct Profile {
    pub(super) name: String,
    /// The files from which its credentials come.
    pub(super) files: Builder,
    /// Whether the file of credentials has its key.
    has_own_key: bool,
    sections: ProfileSet,
}

impl Profile {
    pub(super) fn load(name: &str, choices: &Choices) -> io::Result<Self> {
        if name.contains(' ') {
            let mistake = format!("the profile `{name}` needs a name without spaces");
            return Err(io::Error::other(mistake));
        }
        let config = path(choices.get("config_file"), "config");
        let credentials = path(choices.get("shared_credentials_file"), "credentials");
        let both = with_file(Builder::new(), Kind::Config, config);
        let both = with_file(both, Kind::Credentials, credentials.clone());
        let alone = with_file(Builder::new(), Kind::Credentials, credentials);
        let sections = parse(&both, name)?;
        // As in boto3, such a key has precedence over a process, and takes no token from the other file.
        let has_own_key = sections.get("role_arn").is_none()
            && parse(&alone, name)?.get("aws_access_key_id").is_some();
        let files = if has_own_key { alone } else { both };
        Ok(Self { name: name.into(), files, has_own_key, sections })
    }

    pub(super) fn exists(&self) -> bool {
        self.sections.get_profile(&self.name).is_some()
    }

    pub(super) fn has_identity(&self) -> bool {
        IDENTITY_SETTINGS.iter().any(|setting| self.get(setting).is_some())
    }

    /// Whether it needs a login in a browser, for which `aws-config` is built without support.
    pub(super) fn has_login(&self) -> bool {
        !self.has_own_key
            && self.get("sso_role_name").or_else(|| self.get("login_session")).is_some()
    }

    pub(super) fn get(&self, setting: &str) -> Option<&str> {
        self.sections.get(setting).filter(|value| !value.is_empty())
    }

    /// Returns its endpoint for S3, or else that for all services.
    pub(super) fn endpoint(&self) -> Option<String> {
        let no_variables = Env::from_slice(&[]);
        let setting = EnvConfigValue::new().profile("endpoint_url").service_id("s3");
        setting.load(&no_variables, Some(&self.sections)).map(|(url, _)| url.into_owned())
    }
}

fn path(chosen: Option<&String>, default_name: &str) -> PathBuf {
    let home = std::env::home_dir().unwrap_or_default();
    match chosen {
        Some(path) => path.strip_prefix("~/").map_or_else(|| path.into(), |rest| home.join(rest)),
        None => home.join(".aws").join(default_name),
    }
}

fn with_file(files: Builder, kind: Kind, path: PathBuf) -> Builder {
    if path.exists() { files.with_file(kind, path) } else { files.with_contents(kind, "") }
}

fn parse(files: &Builder, name: &str) -> io::Result<ProfileSet> {
    let name = Some(name.to_owned().into());
    let loaded = aws_config::profile::load(&Fs::real(), &Env::real(), &files.clone().build(), name)
        .now_or_never()
        .expect("the files are read without waiting");
    loaded.map_err(|cause| io::Error::other(explained(&cause)))
}
