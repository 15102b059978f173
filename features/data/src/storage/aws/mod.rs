//! Finds the settings and the credentials for S3 as boto3 does: in the options of a job, the environment, or a
//! profile.

mod credentials;
mod profile;

use std::io;
use std::sync::Arc;

use object_store::ClientOptions;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::{HttpConnector, ReqwestConnector};

use super::clouds::{no_credentials, variables};
use credentials::ProfileCredentials;
use profile::{Choices, Profile};

/// The options that choose a profile, which the client does not know.
const PROFILE_OPTIONS: [&str; 4] =
    ["profile", "default_profile", "config_file", "shared_credentials_file"];

/// What the variables and the options say.
#[derive(Default)]
struct Stated {
    builder: AmazonS3Builder,
    http: ClientOptions,
    choices: Choices,
}

/// A key counts first, then a profile that is named, the role of a service account, and the default profile.
/// With `has_chain`, the role of the machine comes last.
pub(super) fn builder(
    options: &[(String, String)],
    has_chain: bool,
) -> io::Result<AmazonS3Builder> {
    let Stated { builder, http, choices } = stated(options)?;
    let named = choices.get("default_profile").or_else(|| choices.get("profile"));
    let name = named.map_or("default", String::as_str);
    let profile = Profile::load(name, &choices)?;
    let builder = with_place(builder, &profile);
    let has = |key| builder.get_config_value(&key).is_some();
    let has_role = (has(Key::WebIdentityTokenFile) && has(Key::RoleArn))
        || (has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile));
    let is_public =
        builder.get_config_value(&Key::SkipSignature).is_some_and(|value| value == "true");
    if is_public && !has(Key::AccessKeyId) {
        return Ok(builder.with_access_key_id("").with_secret_access_key(""));
    }
    if has(Key::AccessKeyId) || (has_role && named.is_none()) {
        return Ok(builder);
    }
    if profile.has_identity() {
        check(&profile, has(Key::Endpoint) || has(Key::S3Endpoint))?;
        // Metadata services have no TLS.
        let http = if has_chain { http.with_allow_http(true) } else { http };
        let http = ReqwestConnector::default().connect(&http)?;
        let credentials = ProfileCredentials::new(profile, &builder, http, has_chain);
        return Ok(builder.with_credentials(Arc::new(credentials)));
    }
    if !profile.exists() && name != "default" {
        return Err(io::Error::other(format!(
            "there is no profile `{name}`; `aws configure list-profiles` shows those that exist"
        )));
    }
    match has_chain {
        true => Ok(builder),
        false => Err(no_credentials(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or AWS_SKIP_SIGNATURE=true",
        )),
    }
}

pub(super) fn is_option(name: &str) -> bool {
    name.parse::<Key>().is_ok() || PROFILE_OPTIONS.contains(&short(name))
}

fn short(name: &str) -> &str {
    name.trim_prefix("aws_")
}

/// Empty values count as missing. A job that names a profile takes neither the key nor the profile of the variables.
fn stated(options: &[(String, String)]) -> io::Result<Stated> {
    let has_value = |(_, value): &(String, String)| !value.is_empty();
    let options = options.iter().filter(|option| has_value(option)).cloned();
    let is_profile = |name: &str| ["profile", "default_profile"].contains(&short(name));
    let names_profile = options.clone().any(|(name, _)| is_profile(&name));
    let is_identity = |name: &str| {
        is_profile(name)
            || matches!(name.parse(), Ok(Key::AccessKeyId | Key::SecretAccessKey | Key::Token))
    };
    let variables = variables("aws_").filter(|(name, _)| !(names_profile && is_identity(name)));
    let mut stated = Stated::default();
    for (name, value) in variables.filter(has_value).chain(options) {
        if PROFILE_OPTIONS.contains(&short(&name)) {
            stated.choices.insert(short(&name).into(), value);
            continue;
        }
        let key = name.parse()?;
        if let Key::Client(key) = key {
            stated.http = stated.http.with_config(key, &value);
        }
        stated.builder = stated.builder.with_config(key, value);
    }
    Ok(stated)
}

/// The region and the endpoint of a profile count whichever credentials are used.
fn with_place(mut builder: AmazonS3Builder, profile: &Profile) -> AmazonS3Builder {
    let region = profile.get("region").map(String::from);
    for (key, value) in [(Key::Region, region), (Key::Endpoint, profile.endpoint())] {
        if let (Some(value), None) = (value, builder.get_config_value(&key)) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

fn check(profile: &Profile, has_endpoint: bool) -> io::Result<()> {
    let name = &profile.name;
    if profile.has_login() {
        return Err(io::Error::other(format!(
            "the profile `{name}` needs a login; use a profile with `credential_process = aws configure export-credentials --profile {name}`"
        )));
    }
    // Its endpoint would be ignored, and the data would go to Amazon instead.
    let has_other_endpoint = profile.get("services").is_some()
        || profile.get("s3").is_some_and(|settings| settings.contains("endpoint_url"));
    if has_other_endpoint && !has_endpoint {
        return Err(io::Error::other(format!(
            "the profile `{name}` has an endpoint for each service; set AWS_ENDPOINT, or its `endpoint_url`"
        )));
    }
    Ok(())
}

/// Returns the text of an error with its causes, which `aws-config` leaves out.
fn explained(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", explained(cause)),
        None => error.to_string(),
    }
}
