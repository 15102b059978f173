//! The error for a subcommand whose feature is not part of this build.

use clap::Error;
use clap::error::{ContextKind, ErrorKind};

/// The subcommands of each addition.
const ADDITIONS: [(&str, &[&str]); 7] = [
    ("data", &["pipeline"]),
    ("durable", &["flows", "journal"]),
    (
        "operate",
        &["run", "up", "down", "manifest", "submit", "dash", "top", "logs", "why", "profile"],
    ),
    ("full", &["node", "crash-test"]),
    ("serve", &["serve", "llm"]),
    ("streams", &["streams"]),
    ("tasks", &["tasks", "python"]),
];

/// Replaces "unrecognized subcommand" by the way to install it, if an addition has that subcommand.
pub(crate) fn explain(error: Error) -> Error {
    let unknown = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    let first = std::env::args_os().nth(1).unwrap_or_default();
    match unknown.filter(|name| first == **name).and_then(|name| remedy(&name)) {
        Some(text) => Error::raw(ErrorKind::InvalidSubcommand, text),
        None => error,
    }
}

fn remedy(name: &str) -> Option<String> {
    let (feature, _) = ADDITIONS.iter().find(|(_, names)| names.contains(&name))?;
    let install = "run `cargo install --path . --features full` in a checkout of Mobula";
    Some(format!("`mobula {name}` needs the feature `{feature}`: {install}\n"))
}

#[cfg(feature = "full")]
#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_subcommand_of_an_addition_says_how_to_install_it() {
        let cli = crate::Cli::command();
        let names = cli.get_subcommands().map(clap::Command::get_name);
        let built_in: Vec<_> = names.filter(|name| remedy(name).is_none()).collect();
        assert_eq!(
            built_in.join(" "),
            "keygen admit grant invite revoke show status tree objects pending"
        );
        assert!(remedy("top").unwrap().contains("the feature `operate`"));
    }
}
