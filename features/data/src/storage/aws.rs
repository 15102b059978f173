//! Finds the settings and the credentials for S3: in the options of a job, the environment, or a profile.
//!
//! - **SK-1** Credentials come only from where the user or the platform has pointed. Without any, the client
//!   would ask the metadata service of the instance, so a job fails before that.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

/// The options that choose a profile, which the client does not know.
const PROFILE_OPTIONS: [&str; 3] = ["profile", "config_file", "shared_credentials_file"];

/// The names and values in one section of the files of AWS.
type Profile = BTreeMap<String, String>;

/// A key counts first, then a profile that is named, the role of a service account, and the default profile.
pub(super) fn builder(options: &[(String, String)]) -> io::Result<AmazonS3Builder> {
    let names_profile = options.iter().any(|(name, _)| short(name) == "profile");
    let is_key = |name: &str| {
        matches!(name.parse(), Ok(Key::AccessKeyId | Key::SecretAccessKey | Key::Token))
    };
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok().filter(|it| it.starts_with("AWS_"))?.to_lowercase();
        let applies = is_option(&name) && !(names_profile && is_key(&name));
        applies.then_some((name, value.into_string().ok()?))
    });
    let (mut builder, mut choices) = (AmazonS3Builder::new(), Profile::new());
    for (name, value) in variables.chain(options.iter().cloned()) {
        if PROFILE_OPTIONS.contains(&short(&name)) {
            choices.insert(short(&name).into(), value);
        } else {
            builder = builder.with_config(name.parse()?, value);
        }
    }
    choices.retain(|_, value| !value.is_empty());
    let has = |key| builder.get_config_value(&key).is_some();
    if has(Key::AccessKeyId) {
        return Ok(builder);
    }
    if builder.get_config_value(&Key::SkipSignature).is_some_and(|it| it == "true") {
        return Ok(builder.with_access_key_id("").with_secret_access_key(""));
    }
    let has_role = (has(Key::WebIdentityTokenFile) && has(Key::RoleArn))
        || (has(Key::ContainerCredentialsFullUri) && has(Key::ContainerAuthorizationTokenFile));
    let name = match choices.get("profile") {
        Some(name) => name,
        None if has_role => return Ok(builder),
        None => "default",
    };
    match profile(name, &choices)? {
        Some(profile) => with_profile(builder, name, &profile),
        None if name == "default" => Err(io::Error::other(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or AWS_SKIP_SIGNATURE=true for a public bucket",
        )),
        None => Err(io::Error::other(format!(
            "there is no profile `{name}`; `aws configure list-profiles` shows those that exist"
        ))),
    }
}

/// Whether a job can use an option. Variables such as `AWS_PAGER` are meant for other programs.
pub(crate) fn is_option(name: &str) -> bool {
    name.parse::<Key>().is_ok() || PROFILE_OPTIONS.contains(&short(name))
}

fn short(name: &str) -> &str {
    name.strip_prefix("aws_").unwrap_or(name)
}

fn with_profile(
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
    for (setting, key) in [("region", Key::Region), ("endpoint_url", Key::Endpoint)] {
        if let (Some(value), None) = (profile.get(setting), builder.get_config_value(&key)) {
            builder = builder.with_config(key, value);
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
        if let Some(section) = section(&text, name) {
            found.get_or_insert_default().extend(section);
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
