//! Connects to the stores of Amazon, Google and Microsoft, with the options of a job and the environment.
//! `python/mobula/_clouds.py` has the same rules for tables and checkpoints.
//!
//! - **SK-1** Credentials come only from where the user or the platform has pointed. Without any, a client
//!   would ask the metadata service of the instance, so a job fails before that, unless the user has chosen
//!   the client's own chain of credentials.

use std::io;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::aws::S3CopyIfNotExists;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};

use super::aws;

/// The option, and in capitals the variable, that chooses the client's own chain of credentials.
const CHAIN: &str = "mobula_credential_chain";
/// Where `gcloud auth application-default login` leaves its credentials, within the home folder.
const GCLOUD_FILE: &str = ".config/gcloud/application_default_credentials.json";
/// Each option of Google and Microsoft that chooses an identity has one of these in its name.
const CREDENTIAL_WORDS: [&str; 7] = [
    "_key",
    "_token",
    "_secret",
    "_credentials",
    "service_account",
    "skip_signature",
    "_azure_cli",
];

type Options = [(String, String)];

/// Returns the client for a bucket or a container. `scheme` is `s3`, `gs` or `az`.
pub(super) fn client(
    scheme: &str,
    name: &str,
    options: &Options,
) -> io::Result<Arc<dyn ObjectStore>> {
    let has_chain = match settings(CHAIN, options).last().map(|(_, value)| value.as_str()) {
        None | Some("" | "false") => false,
        Some("true") => true,
        Some(other) => {
            let mistake =
                format!("MOBULA_CREDENTIAL_CHAIN must be `true` or `false`, not `{other}`");
            return Err(io::Error::other(mistake));
        }
    };
    Ok(match scheme {
        "gs" => Arc::new(google(options, has_chain)?.with_bucket_name(name).build()?),
        "az" => Arc::new(azure(options, has_chain)?.with_container_name(name).build()?),
        _ => {
            let is_foreign =
                |name: &str| ["google_", "azure_", CHAIN].iter().any(|it| name.starts_with(it));
            let own = Vec::from_iter(options.iter().filter(|(name, _)| !is_foreign(name)).cloned());
            let builder = aws::builder(&own, has_chain)?.with_bucket_name(name);
            Arc::new(builder.with_copy_if_not_exists(S3CopyIfNotExists::Multipart).build()?)
        }
    })
}

/// Whether a job can use an option. Variables such as `AWS_PAGER` are meant for other programs.
pub(crate) fn is_option(name: &str) -> bool {
    name == CHAIN
        || aws::is_option(name)
        || name.parse::<GoogleConfigKey>().is_ok()
        || name.parse::<AzureConfigKey>().is_ok()
}

/// Returns the variables of this process that begin with a prefix, named as options.
pub(super) fn variables(prefix: &str) -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(move |(name, value)| {
        let name = name.into_string().ok().filter(|it| it.starts_with(&prefix.to_uppercase()))?;
        Some((name.to_lowercase(), value.into_string().ok()?)).filter(|(name, _)| is_option(name))
    })
}

/// Returns the error for missing credentials. `remedies` says how to state some.
pub(super) fn no_credentials(remedies: &str) -> io::Error {
    io::Error::other(format!(
        "{remedies} for a public bucket, or MOBULA_CREDENTIAL_CHAIN=true for the role of this machine"
    ))
}

/// Returns the variables and then the options that begin with a prefix. Empty values count as missing.
/// If the job has credentials, those of this process are left out, since the client might prefer them.
fn settings(prefix: &str, options: &Options) -> Vec<(String, String)> {
    let is_credential = |name: &str| CREDENTIAL_WORDS.iter().any(|word| name.contains(word));
    let is_meant = |(name, value): &(String, String)| name.starts_with(prefix) && !value.is_empty();
    let options = Vec::from_iter(options.iter().filter(|it| is_meant(it)).cloned());
    let has_own = options.iter().any(|(name, value)| is_credential(name) && value != "false");
    let is_inherited = |it: &(String, String)| is_meant(it) && !(has_own && is_credential(&it.0));
    variables(prefix).filter(is_inherited).chain(options).collect()
}

fn google(options: &Options, has_chain: bool) -> io::Result<GoogleCloudStorageBuilder> {
    use GoogleConfigKey::*;
    let mut builder = GoogleCloudStorageBuilder::new();
    for (name, value) in settings("google_", options) {
        builder = builder.with_config(name.parse()?, value);
    }
    let value = |key| builder.get_config_value(&key);
    let has_credentials = [ServiceAccount, ServiceAccountKey, ApplicationCredentials, BearerToken]
        .into_iter()
        .any(|key| value(key).is_some())
        || value(SkipSignature).is_some_and(|it| it == "true")
        || std::env::var_os("HOME")
            .is_some_and(|home| std::path::Path::new(&home).join(GCLOUD_FILE).exists());
    match has_credentials || has_chain {
        true => Ok(builder),
        false => {
            Err(no_credentials("set GOOGLE_APPLICATION_CREDENTIALS, or GOOGLE_SKIP_SIGNATURE=true"))
        }
    }
}

fn azure(options: &Options, has_chain: bool) -> io::Result<MicrosoftAzureBuilder> {
    use AzureConfigKey::*;
    // App Service and Container Apps set this variable for their role.
    let endpoint = std::env::var("IDENTITY_ENDPOINT");
    let mut builder = endpoint
        .into_iter()
        .fold(MicrosoftAzureBuilder::new(), |it, url| it.with_msi_endpoint(url));
    for (name, value) in settings("azure_", options) {
        builder = builder.with_config(name.parse()?, value);
    }
    let has = |key| builder.get_config_value(&key).is_some();
    let is_on = |key| builder.get_config_value(&key).is_some_and(|it| it == "true");
    if !has(AccountName) && !is_on(UseEmulator) {
        return Err(io::Error::other(
            "set AZURE_STORAGE_ACCOUNT_NAME to the account of the container",
        ));
    }
    let has_credentials = [AccessKey, SasKey, Token].into_iter().any(has)
        || (has(ClientId) && has(AuthorityId) && (has(ClientSecret) || has(FederatedTokenFile)))
        || [UseAzureCli, UseEmulator, SkipSignature].into_iter().any(is_on);
    match has_credentials || has_chain {
        true => Ok(builder),
        false => Err(no_credentials(
            "set AZURE_STORAGE_ACCOUNT_KEY, or AZURE_USE_AZURE_CLI=true, or AZURE_SKIP_SIGNATURE=true",
        )),
    }
}
