//! The subcommands `mobula flows` and `mobula journal`. They open the database directly, so they work
//! whether or not nodes are running.

mod launched;
mod retry;
mod settle;
mod signal;
mod text;

use std::error::Error;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use mobula_command::JournalFlags;
use serde_json::Value;

use crate::codec::Name;
use crate::inbox::{Filter, WorkflowPage};
use crate::journal::{Journal, JournalOptions};
use crate::runtime::SCHEDULE_KIND;
use crate::schedule::Change;
use crate::status::{Status, WARNING};
use crate::store::{FORMAT, sql};
use crate::time::Millis;
use crate::workflow::format::Funds;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const STORED: &str = "stored; a node that hosts it continues within a few seconds";

/// The arguments of `mobula flows`.
#[derive(Debug, Args)]
pub struct FlowsArgs {
    #[command(flatten)]
    source: Source,
    /// The kind of the workflow, if several have the same id. For `list`, the kind to list, with or without its version.
    #[arg(long, global = true)]
    kind: Option<String>,
    /// The number of workflows to list for each status.
    #[arg(long, default_value_t = 20)]
    limit: u32,
    /// Print the result as one JSON object.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Option<FlowAction>,
}

#[derive(Debug, Subcommand)]
enum FlowAction {
    /// Show the steps of a workflow.
    Show { id: String },
    /// List workflows, oldest first, with what they wait for and what they have published.
    List {
        /// Only those with this status.
        #[arg(long, value_parser = parse_status)]
        status: Option<Status>,
        /// Only those that wait for the signal with this name.
        #[arg(long, value_name = "SIGNAL")]
        waits_for: Option<String>,
        /// The number of workflows after which the list ends.
        #[arg(long, default_value_t = 1_000)]
        limit: usize,
    },
    /// Add to the budget of an open workflow.
    Budget { id: String, unit: String, amount: u64 },
    /// Send a signal with a JSON value, such as true or '"text"'.
    Signal {
        id: String,
        name: String,
        #[arg(value_parser = parse_json, allow_negative_numbers = true)]
        value: Value,
    },
    /// Cancel a workflow and its children. A step that is listed as in doubt is given up.
    Cancel { id: String },
    /// Decide a step whose outcome is unknown.
    Settle {
        id: String,
        /// The step has succeeded with this output; null if it has none.
        #[arg(long, value_name = "JSON", value_parser = parse_json, allow_negative_numbers = true, required_unless_present = "again")]
        done: Option<Value>,
        /// The step had no effect and may run again.
        #[arg(long, conflicts_with = "done")]
        again: bool,
    },
    /// Start a copy of a workflow that keeps the results of its first steps.
    Fork {
        id: String,
        new_id: String,
        /// The first step that runs again.
        #[arg(long, value_name = "STEP", value_parser = clap::value_parser!(u32).range(1..))]
        from: u32,
    },
    /// Load a stuck workflow or entity again, and deliver messages that were set aside. A failed workflow continues
    /// from the step that failed, with its children.
    Retry {
        #[arg(required_unless_present = "from")]
        id: Option<String>,
        #[command(flatten)]
        span: retry::Span,
    },
    /// Delete the oldest message that an entity or a sink is retrying, or else has set aside.
    Skip { id: String },
    /// Remove a schedule. The workflows that it has started go on.
    Unschedule { name: String },
    /// Let a schedule start no further runs until it is resumed.
    Pause { name: String },
    /// End the pause of a schedule. The times that have passed do not run.
    Resume { name: String },
    /// Start a run for each past time of a schedule in a range, unless the journal still has that run.
    Backfill {
        name: String,
        /// The first time that counts, such as 2027-03-01T00:00:00Z.
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        from: Millis,
        /// The last time that counts. The default is now.
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        to: Option<Millis>,
    },
}

/// The arguments of `mobula journal`.
#[derive(Debug, Args)]
pub struct JournalArgs {
    #[command(flatten)]
    source: Source,
    #[command(subcommand)]
    action: JournalAction,
}

#[derive(Debug, Subcommand)]
enum JournalAction {
    /// Write a consistent copy of an SQLite journal to a new file, even while it is in use.
    Backup { file: PathBuf },
    /// Replace an SQLite journal with a backup, without what came later. Stop its node first.
    Restore { file: PathBuf },
    /// Copy the journal to an empty one, for example in PostgreSQL. Stop all nodes first.
    Copy { target: OsString },
    /// Delete all data of one entity, workflow or keyed actor. Running nodes notice that within a few seconds.
    Erase {
        /// Its kind. For a keyed actor, write keyed:KIND.
        kind: String,
        /// Its id or key.
        id: String,
    },
    /// Make a projection go through all entities again, while the nodes run.
    Rebuild { projection: String },
    /// Bring the tables to the format of this version. A starting node does so, too.
    Migrate,
    /// Let nodes start on a journal that was restored from a backup, without what came later.
    Accept,
}

#[derive(Debug, Args)]
#[command(mut_arg("journal", |arg| arg.global(true)))]
#[command(mut_arg("journal_key", |arg| arg.global(true)))]
struct Source {
    #[command(flatten)]
    flags: JournalFlags,
}

/// Runs `mobula flows` and returns its output.
///
/// # Errors
/// Fails if the journal cannot be opened or the action is not possible.
pub fn flows(args: &FlowsArgs) -> Result<String> {
    block_on(async {
        let journal = args.source.open().await?;
        match &args.action {
            Some(action) => args.act(&journal, action).await,
            None => args.render(&journal.overview(args.limit).await?, text::overview),
        }
    })
}

/// Runs `mobula journal` and returns its output.
///
/// # Errors
/// Fails if the journal cannot be opened or the action is not possible.
pub fn journal(args: &JournalArgs) -> Result<String> {
    block_on(async { Ok(args.act().await? + "\n") })
}

impl JournalArgs {
    async fn act(&self) -> Result<String> {
        use JournalAction::{Accept, Backup, Copy, Erase, Migrate, Rebuild, Restore};
        let journal = self.source.open();
        Ok(match &self.action {
            Backup { file } => {
                journal.await?.backup(file).await.map(|()| format!("wrote {}", file.display()))?
            }
            Restore { file } => {
                match self.source.options().restore(file, self.source.location()?).await? {
                    Some(kept) => {
                        format!("restored; the replaced journal is kept as {}", kept.display())
                    }
                    None => "restored".into(),
                }
            }
            Copy { target } => {
                let (journal, target) = (journal.await?, self.source.options().open(target).await?);
                format!("copied {} rows", journal.copy_to(&target).await?)
            }
            Erase { kind, id } => erase(&journal.await?, kind, id).await?,
            Rebuild { projection } => {
                journal.await?.rebuild(projection).await.map(|()| STORED.into())?
            }
            Migrate => match journal.await?.migrate().await? {
                FORMAT => format!("the journal already has format {FORMAT}"),
                found => format!("migrated from format {found} to {FORMAT}"),
            },
            Accept => {
                journal.await?.accept().await.map(|()| "nodes can start on this journal".into())?
            }
        })
    }
}

async fn erase(journal: &Journal, kind: &str, id: &str) -> Result<String> {
    if journal.erase(kind, id).await? {
        return Ok(format!("erased {id:?}"));
    }
    let keyed = format!("keyed:{kind}");
    let noted = journal.store.read(sql!("SELECT name FROM mobula_meta WHERE name = $1", &*keyed));
    let hint = match noted.await?.is_empty() {
        true => String::new(),
        false => format!("; for a keyed actor, give the kind as {keyed}"),
    };
    Err(format!("the journal has no {id:?} of the kind {kind}{hint}").into())
}

impl FlowsArgs {
    async fn act(&self, journal: &Journal, action: &FlowAction) -> Result<String> {
        use FlowAction::{
            Backfill, Budget, Cancel, Fork, List, Pause, Resume, Retry, Settle, Show, Signal, Skip,
            Unschedule,
        };
        let id = match action {
            List { status, waits_for, limit } => {
                let (kind, waits_for) = (self.kind.clone(), waits_for.clone());
                return self
                    .list(journal, &Filter { kind, status: *status, waits_for }, *limit)
                    .await;
            }
            Retry { id: None, span } => {
                return self.render(&span.retry(journal, self.kind.as_deref()).await?, retry::text);
            }
            Show { id }
            | Signal { id, .. }
            | Budget { id, .. }
            | Cancel { id }
            | Settle { id, .. }
            | Fork { id, .. }
            | Retry { id: Some(id), .. }
            | Skip { id }
            | Unschedule { name: id }
            | Pause { name: id }
            | Resume { name: id }
            | Backfill { name: id, .. } => id,
        };
        let kind = &match action {
            Unschedule { .. } | Pause { .. } | Resume { .. } | Backfill { .. } => {
                SCHEDULE_KIND.to_owned()
            }
            _ => self.kind_of(journal, id).await?,
        };
        match action {
            Show { .. } | List { .. } => {
                return self.render(&journal.report(kind, id).await?, text::report);
            }
            Signal { name, value, .. } => {
                let warning = signal::send(journal, Name::checked(kind, id)?, name, value).await?;
                return self.render_signal(warning);
            }
            Skip { .. } => {
                let error = journal.skip(kind, id).await?;
                let json = serde_json::json!({ "skipped": error }).to_string() + "\n";
                return Ok(if self.json {
                    json
                } else {
                    format!("skipped: {}\n", mobula_command::printable(&error))
                });
            }
            Cancel { .. } => journal.cancel(kind, id).await?,
            Budget { unit, amount, .. } => {
                let funds = Funds::new(None, [(unit.clone(), *amount)].into());
                journal.fund(Name::checked(kind, id)?, funds).await?;
            }
            Settle { done: Some(output), .. } => {
                let warning = settle::done(journal, Name::checked(kind, id)?, output).await?;
                let outcome = serde_json::json!({ "stored": true, "warning": warning });
                return self.render(&outcome, |outcome| match outcome["warning"].as_str() {
                    Some(why) => format!("stored, but not recorded yet: {why}\n"),
                    None => "stored and accepted\n".into(),
                });
            }
            Settle { done: None, .. } => journal.run_again(kind, id).await?,
            Fork { new_id, from, .. } => journal.fork(kind, id, new_id, *from).await?,
            Retry { .. } => {
                if let Some(warning) = journal.retry_with_warning(kind, id).await? {
                    let json = serde_json::json!({ "stored": true, "warning": warning });
                    let text = format!("{STORED}\n{WARNING}{warning}\n");
                    return Ok(if self.json { format!("{json}\n") } else { text });
                }
            }
            Unschedule { .. } => journal.unschedule(id).await?,
            Pause { .. } => journal.change_schedule(id, Change::Pause).await?,
            Resume { .. } => journal.change_schedule(id, Change::Resume).await?,
            Backfill { from, to, .. } => {
                let change = Change::Backfill { from: *from, to: to.unwrap_or(Millis::MAX) };
                journal.change_schedule(id, change).await?;
            }
        }
        self.render(&serde_json::json!({ "stored": true }), |_| format!("{STORED}\n"))
    }

    async fn list(&self, journal: &Journal, filter: &Filter, limit: usize) -> Result<String> {
        let mut all = WorkflowPage { next: Some(0), ..WorkflowPage::default() };
        while let Some(after) = all.next.filter(|_| all.workflows.len() < limit) {
            let missing = u32::try_from(limit - all.workflows.len()).unwrap_or(u32::MAX);
            let page = journal.page(filter, after, missing).await?;
            all.workflows.extend(page.workflows);
            all.next = page.next;
        }
        self.render(&all, text::list)
    }

    async fn kind_of(&self, journal: &Journal, id: &str) -> Result<String> {
        if let Some(kind) = &self.kind {
            return Ok(kind.clone());
        }
        let query = sql!(
            "SELECT kind FROM mobula_actor WHERE name = $1 AND status <> 'idle'
             UNION SELECT kind FROM mobula_message WHERE name = $1 AND due_at IS NULL",
            id,
        );
        let kinds: Vec<_> = journal.select(query, |row| row.text(0).map(str::to_owned)).await?;
        match kinds.as_slice() {
            [kind] => Ok(kind.clone()),
            [] => Err(format!("no workflow has the id {id:?}; `mobula flows` lists them").into()),
            _ => Err(format!(
                "several kinds have the id {id:?}: choose one of {} with --kind",
                kinds.join(", ")
            )
            .into()),
        }
    }

    fn render_signal(&self, warning: Option<String>) -> Result<String> {
        let outcome = serde_json::json!({ "stored": true, "warning": warning });
        self.render(&outcome, |outcome| match outcome["warning"].as_str() {
            Some(why) => format!("stored, but the workflow has not received the signal: {why}\n"),
            None => "received\n".into(),
        })
    }

    fn render<T: serde::Serialize>(&self, value: &T, text: fn(&T) -> String) -> Result<String> {
        Ok(if self.json { serde_json::to_string(value)? + "\n" } else { text(value) })
    }
}

impl Source {
    fn options(&self) -> JournalOptions {
        let key = self.flags.journal_key.clone().or_else(|| self.launched()?.journal_key);
        key.iter().fold(Journal::options(), JournalOptions::key_file)
    }

    fn location(&self) -> Result<OsString> {
        let location = self.flags.location().or_else(|| self.launched()?.journal);
        Ok(location.ok_or(
            "name the journal with --journal or MOBULA_JOURNAL, or run this in the folder of its `mobula run`",
        )?)
    }

    /// Returns the flags of a running `mobula run`, unless the user has named a journal.
    fn launched(&self) -> Option<JournalFlags> {
        self.flags.location().is_none().then(launched::journal)?
    }

    async fn open(&self) -> Result<Journal> {
        let location = self.location()?;
        Ok(self.options().must_exist().open(location).await?)
    }
}

fn parse_status(text: &str) -> std::result::Result<Status, String> {
    let status = serde_json::from_value(text.into()).ok().filter(|status| *status != Status::Idle);
    status.ok_or_else(|| {
        "choose running, waiting, failing, stuck, completed, failed or cancelled".into()
    })
}

fn parse_time(text: &str) -> std::result::Result<Millis, String> {
    let time = chrono::DateTime::parse_from_rfc3339(text);
    let remedy = "give a date, a time and an offset, as in 2027-03-01T00:00:00Z";
    time.map(|time| time.timestamp_millis()).map_err(|error| format!("{error}: {remedy}"))
}

fn parse_json(text: &str) -> std::result::Result<Value, String> {
    serde_json::from_str(text)
        .map_err(|error| format!("not JSON ({error}); write a string as '\"text\"'"))
}

fn block_on(command: impl Future<Output = Result<String>>) -> Result<String> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(command)
}
