//! Says how to install a feature that is not part of this build.
//!
//! A library only names the feature that it lacks, with the words "the feature `kafka`". The remedy
//! is added here, because only the program knows which other features it has to keep.

use clap::Error;
use clap::error::{ContextKind, ErrorKind};

/// The subcommands of each addition.
const ADDITIONS: [(&str, &[&str]); 8] = [
    ("pipelines", &["pipeline"]),
    ("durable", &["flows", "journal", "replay-workflows"]),
    ("crash-test", &["crash-test"]),
    (
        "operate",
        &[
            "run", "check", "up", "down", "manifest", "submit", "dash", "top", "logs", "why",
            "profile",
        ],
    ),
    (if cfg!(feature = "tasks") { "operate" } else { "tasks" }, &["node"]),
    ("serve", &["serve", "llm", "services"]),
    ("streams", &["streams"]),
    ("tasks", &["tasks", "python"]),
];

/// The Cargo features that `python/backend/mobula_cargo.py` offers, each with its name there, and
/// with whether this build has it.
const FEATURES: [(&str, &str, bool); 13] = [
    ("tasks", "tasks", cfg!(feature = "tasks")),
    ("operate", "tasks", cfg!(feature = "operate")),
    ("serve", "serve", cfg!(feature = "serve")),
    ("durable", "durable", cfg!(feature = "durable")),
    ("crash-test", "durable", cfg!(feature = "crash-test")),
    ("postgres", "postgres", cfg!(feature = "postgres")),
    ("pipelines", "pipelines", cfg!(feature = "pipelines")),
    ("streams", "streams", cfg!(feature = "streams")),
    ("kafka", "kafka", cfg!(feature = "kafka")),
    ("nats", "nats", cfg!(feature = "nats")),
    ("relay", "relay", cfg!(feature = "relay")),
    ("mdns", "mdns", cfg!(feature = "mdns")),
    ("otlp", "otlp", cfg!(feature = "otlp")),
];

/// Replaces "unrecognized subcommand" by the way to install it, if an addition has that subcommand.
pub(crate) fn explain(error: Error) -> Error {
    let unknown = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    let first = std::env::args_os().skip(1).find(|it| it != "help").unwrap_or_default();
    match unknown.filter(|name| first == **name).and_then(|name| need_of(&name)) {
        Some(need) => Error::raw(ErrorKind::InvalidSubcommand, with_remedy(&need) + "\n"),
        None => error,
    }
}

/// Adds the way to install it to an error that names a missing feature.
pub(crate) fn with_remedy(error: &str) -> String {
    let mut missing = FEATURES.iter().filter(|(.., is_built)| !is_built);
    match missing.find(|(feature, ..)| error.contains(&format!("the feature `{feature}`"))) {
        Some((_, choice, _)) if !error.ends_with(WITH_CARGO) => {
            format!("{error}: in a checkout of Mobula, run `{}`, {WITH_CARGO}", with_pip(choice))
        }
        _ => error.to_owned(),
    }
}

/// The end of every remedy.
const WITH_CARGO: &str = "or `cargo install --path . --features full`";

/// Like [`with_remedy`], for an error that a Python program gets.
#[cfg(feature = "tasks")]
pub(crate) fn fault_with_remedy(fault: mobula::actors::Fault) -> mobula::actors::Fault {
    let error = fault.to_string();
    let explained = with_remedy(&error);
    if explained == error { fault } else { mobula::actors::Fault::new(explained) }
}

/// Refuses the requests of Python programs to the features that this build lacks.
#[cfg(feature = "tasks")]
pub(crate) fn refuse_requests(mut tasks: mobula::tasks::Tasks) -> mobula::tasks::Tasks {
    async fn refuse(need: &str) -> Result<String, mobula::actors::Fault> {
        Err(mobula::actors::Fault::new(with_remedy(need)))
    }

    if !cfg!(feature = "durable") {
        tasks = tasks.on_request("workflows", |_| refuse(NEEDS_DURABLE));
    }
    if !cfg!(feature = "pipelines") {
        tasks = tasks.on_request("pipelines", |_| refuse("pipelines need the feature `pipelines`"));
    }
    if !cfg!(feature = "serve") {
        tasks = tasks.on_request("services", |_| refuse("services need the feature `serve`"));
    }
    if !cfg!(feature = "streams") {
        tasks = tasks.on_request("streams", |_| refuse(NEEDS_STREAMS));
    }
    if !cfg!(feature = "operate") {
        tasks =
            tasks.on_request("dashboard", |_| refuse("a dashboard needs the feature `operate`"));
    }
    tasks
}

#[cfg(feature = "tasks")]
pub(crate) const NEEDS_DURABLE: &str = "workflows and entities need the feature `durable`";
#[cfg(feature = "tasks")]
pub(crate) const NEEDS_STREAMS: &str = "streams need the feature `streams`";

fn need_of(subcommand: &str) -> Option<String> {
    let (feature, _) = ADDITIONS.iter().find(|(_, names)| names.contains(&subcommand))?;
    Some(format!("`mobula {subcommand}` needs the feature `{feature}`"))
}

/// The command names the features of this build too, because pip replaces it.
fn with_pip(wanted: &str) -> String {
    let kept = FEATURES.iter().filter(|(_, choice, is_built)| *is_built || *choice == wanted);
    let mut choices: Vec<_> = kept.map(|(_, choice, _)| *choice).collect();
    choices.dedup();
    format!("pip install ./python --config-settings features={}", choices.join(","))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_subcommand_of_an_addition_names_its_feature() {
        let cli = crate::Cli::command();
        let names = cli.get_subcommands().map(clap::Command::get_name);
        let built_in: Vec<_> = names.filter(|name| need_of(name).is_none()).collect();
        assert_eq!(
            built_in.join(" "),
            "keygen admit grant invite revoke show status retire tree inspect retry retained objects pending"
        );
        assert!(need_of("top").unwrap().contains("the feature `operate`"));
        assert!(ADDITIONS.iter().all(|(feature, _)| FEATURES.iter().any(|it| it.0 == *feature)));
    }

    #[test]
    fn only_a_missing_feature_gets_a_remedy_and_only_once() {
        for (feature, choice, is_built) in FEATURES {
            let error = format!("this needs the feature `{feature}`");
            let explained = with_remedy(&error);
            assert_eq!(explained == error, is_built);
            assert_eq!(explained.contains(&with_pip(choice)), !is_built);
            assert_eq!(with_remedy(&explained), explained);
        }
    }
}
