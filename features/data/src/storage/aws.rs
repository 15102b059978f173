//! Finds the settings and the credentials for S3 as boto3 does: in the options of a job, the environment, or a
//! profile.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use super::clouds::{no_credentials, variables};

/// The options that choose a profile, which the client does not know.
const PROFILE_OPTIONS: [&str; 4] =
    ["profile", "default_profile", "config_file", "shared_credentials_file"];
/// With one of these, a profile stands for another identity than that of the machine.
const IDENTITY_SETTINGS: [&str; 5] =
    ["aws_access_key_id", "credential_process", "login_session", "role_arn", "sso_role_name"];

/// The names and values in one section of the files of AWS.
type Profile = BTreeMap<String, String>;

/// A key counts first, then a profile that is named, the role of a service account, and the default profile.
/// With `has_chain`, the role of the machine comes last.
pub(super) fn builder(
    options: &[(String, String)],
    has_chain: bool,
) -> io::Result<AmazonS3Builder> {
    let (builder, choices) = stated(options)?;
    let named = choices.get("default_profile").or_else(|| choices.get("profile"));
    let name = named.map_or("default", String::as_str);
    let profile = profile(name, &choices);
    let has = |key| builder.get_config_value(&key).is_some();
    let has_role = (has(Key::WebIdentityTokenFile) && has(Key::RoleArn))
        || (has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile));
    let has_key = has(Key::AccessKeyId);
    let is_public = builder.get_config_value(&Key::SkipSignature).is_some_and(|it| it == "true");
    let builder = match &profile {
        Ok(Some(profile)) => with_place(builder, profile),
        _ => builder,
    };
    if is_public && !has_key {
        return Ok(builder.with_access_key_id("").with_secret_access_key(""));
    }
    if has_key || (has_role && named.is_none()) {
        return Ok(builder);
    }
    match profile? {
        None if name != "default" => Err(io::Error::other(format!(
            "there is no profile `{name}`; `aws configure list-profiles` shows those that exist"
        ))),
        Some(profile) if IDENTITY_SETTINGS.iter().any(|it| profile.contains_key(*it)) => {
            with_credentials(builder, name, &profile)
        }
        _ if has_chain => Ok(builder),
        _ => Err(no_credentials(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or AWS_SKIP_SIGNATURE=true",
        )),
    }
}

pub(super) fn is_option(name: &str) -> bool {
    name.parse::<Key>().is_ok() || PROFILE_OPTIONS.contains(&short(name))
}

fn short(name: &str) -> &str {
    name.strip_prefix("aws_").unwrap_or(name)
}

/// Returns what the variables and the options say to the client, and about profiles. A job that names a profile
/// takes neither the key nor the profile of the variables.
fn stated(options: &[(String, String)]) -> io::Result<(AmazonS3Builder, Profile)> {
    let is_profile = |name: &str| ["profile", "default_profile"].contains(&short(name));
    let names_profile = options.iter().any(|(name, _)| is_profile(name));
    let is_identity = |name: &str| {
        is_profile(name)
            || matches!(name.parse(), Ok(Key::AccessKeyId | Key::SecretAccessKey | Key::Token))
    };
    let variables = variables("aws_").filter(|(name, _)| !(names_profile && is_identity(name)));
    let (mut builder, mut choices) = (AmazonS3Builder::new(), Profile::new());
    for (name, value) in variables.chain(options.iter().cloned()) {
        if PROFILE_OPTIONS.contains(&short(&name)) {
            choices.insert(short(&name).into(), value);
        } else {
            builder = builder.with_config(name.parse()?, value);
        }
    }
    choices.retain(|_, value| !value.is_empty());
    Ok((builder, choices))
}

/// The region and the endpoint of a profile count whichever credentials are used.
fn with_place(mut builder: AmazonS3Builder, profile: &Profile) -> AmazonS3Builder {
    let settings =
        [("region", Key::Region), ("services.s3", Key::Endpoint), ("endpoint_url", Key::Endpoint)];
    for (setting, key) in settings {
        if let (Some(value), None) = (profile.get(setting), builder.get_config_value(&key)) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

fn with_credentials(
    mut builder: AmazonS3Builder,
    name: &str,
    profile: &Profile,
) -> io::Result<AmazonS3Builder> {
    // With a role, the key of a profile is only the means to assume that role.
    let credentials: &[&str] = match profile.contains_key("role_arn") {
        true => &["role_arn", "web_identity_token_file"],
        false => &["aws_access_key_id", "aws_secret_access_key"],
    };
    if !credentials.iter().all(|setting| profile.contains_key(*setting)) {
        return Err(io::Error::other(format!(
            "the profile `{name}` has neither a key of its own nor a web identity; set the variables that `aws configure export-credentials --profile {name} --format env` prints"
        )));
    }
    for setting in credentials.iter().chain(&["aws_session_token", "role_session_name"]) {
        if let Some(value) = profile.get(*setting) {
            builder = builder.with_config(setting.parse()?, value);
        }
    }
    // Its endpoint would be ignored, and the data would go to Amazon instead.
    let has_endpoint =
        [Key::Endpoint, Key::S3Endpoint].iter().any(|it| builder.get_config_value(it).is_some());
    if !has_endpoint && ["services", "s3.endpoint_url"].iter().any(|it| profile.contains_key(*it)) {
        return Err(io::Error::other(format!(
            "the profile `{name}` has an endpoint for each service; set AWS_ENDPOINT, or its `endpoint_url`"
        )));
    }
    Ok(builder)
}

/// Merges the sections of both files. That of the credentials has the last word.
fn profile(name: &str, choices: &Profile) -> io::Result<Option<Profile>> {
    let home = std::env::home_dir().unwrap_or_default();
    let mut found = None::<Profile>;
    for (choice, file) in [("config_file", "config"), ("shared_credentials_file", "credentials")] {
        let path = match choices.get(choice) {
            Some(path) => {
                path.strip_prefix("~/").map_or_else(|| PathBuf::from(path), |it| home.join(it))
            }
            None => home.join(".aws").join(file),
        };
        let text = match std::fs::read_to_string(&path) {
            Err(cause) if cause.kind() == ErrorKind::NotFound => continue,
            read => {
                read.map_err(|cause| io::Error::other(format!("{}: {cause}", path.display())))?
            }
        };
        if let Some(mut own) = section(&text, name) {
            let services =
                own.get("services").and_then(|it| section(&text, &format!("services {it}")));
            let endpoint = services.and_then(|mut it| it.remove("s3.endpoint_url"));
            own.extend(endpoint.map(|url| ("services.s3".to_owned(), url)));
            found.get_or_insert_default().extend(own);
        }
    }
    Ok(found)
}

/// Reads `[name]` or `[profile name]`. Settings below one without a value get names such as `s3.endpoint_url`.
fn section(text: &str, wanted: &str) -> Option<Profile> {
    let (mut found, mut is_inside, mut parent) = (None::<Profile>, false, None);
    for line in text.trim_start_matches('\u{feff}').lines() {
        let content = line.trim();
        if let Some((title, _)) = content.strip_prefix('[').and_then(|it| it.split_once(']')) {
            let title = title.trim();
            is_inside = title.strip_prefix("profile ").unwrap_or(title).trim() == wanted;
            parent = None;
        } else if let Some((name, value)) = content.split_once('=')
            && is_inside
            && !content.starts_with(['#', ';'])
        {
            let (mut name, value) = (name.trim().to_lowercase(), value.trim());
            match &parent {
                Some(parent) if line.starts_with([' ', '\t']) => name = format!("{parent}.{name}"),
                _ => parent = value.is_empty().then(|| name.clone()),
            }
            found.get_or_insert_default().insert(name, value.into());
        }
    }
    found
}
