//! Group commits on the connection for writes.
//!
//! Locking and comparing the row of each actor would double the server's work. A connection therefore does
//! so only for the first commit of a run. For later commits it compares a single row, that of its node in
//! `mobula_progress`, which a trigger changes whenever an actor is taken from that node.

use std::collections::HashMap;

use futures::future::try_join;
use tokio_postgres::Error;
use tokio_postgres::types::ToSql;

use super::session::Session;
use crate::store::{Batch, Commit, Written, sql};

/// Appends a group of records. The row lock orders each commit before or after a takeover. A repeat that
/// overlaps with its original fails on the primary key, and the next repeat finds the record.
const APPEND_CHECKED: &str = "
    WITH owned AS (
        SELECT c.*, coalesce((
            SELECT r.sequence FROM mobula_record r
            WHERE r.actor = c.actor AND r.sequence >= c.sequence - 1 ORDER BY 1 DESC LIMIT 1
        ), 0) AS latest
        FROM unnest($1::bigint[], $2::bigint[], $3::bigint[], $4::bytea[]) AS c(actor, run, sequence, body),
        LATERAL (SELECT 1 FROM mobula_actor a WHERE a.id = c.actor AND a.run = c.run FOR SHARE) AS locked
    ), added AS (
        INSERT INTO mobula_record SELECT actor, sequence, body FROM owned WHERE latest = sequence - 1
    ), counted AS (
        INSERT INTO mobula_progress AS p VALUES ($5::text, $6::bigint)
        ON CONFLICT (name) DO UPDATE SET reached = greatest(p.reached, $6)
    )
    SELECT run, latest = sequence - 1 FROM owned WHERE latest >= sequence - 1";

/// Appends records if the row of the node is as expected, and advances that row. Its lock orders the
/// commits before or after a takeover.
const APPEND_KNOWN: &str = "
    WITH node AS (
        INSERT INTO mobula_progress AS p VALUES ('node ' || $7::text, 1)
        ON CONFLICT (name) DO UPDATE SET reached = p.reached + 1 RETURNING reached
    ), added AS (
        INSERT INTO mobula_record SELECT actor, sequence, body
        FROM unnest($1::bigint[], $3::bigint[], $4::bytea[]) AS c(actor, sequence, body)
        WHERE (SELECT reached FROM node) = $2::bigint + 1
    ), counted AS (
        INSERT INTO mobula_progress AS p SELECT $5::text, $6::bigint FROM node WHERE reached = $2 + 1
        ON CONFLICT (name) DO UPDATE SET reached = greatest(p.reached, $6)
    )
    SELECT reached FROM node";

const HAS_TRIGGER: &str = "SELECT 1::bigint FROM pg_trigger
    WHERE tgrelid = 'mobula_actor'::regclass AND tgname = 'mobula_taken' AND tgenabled IN ('O', 'A')";

/// Fewer commits are not worth a further statement, unless they are the whole group.
const KNOWN_COMMITS_MIN: usize = 16;
/// Runs are not removed when they end, so all are forgotten at this number.
const KNOWN_RUNS_MAX: usize = 200_000;

/// The name of this process in `mobula_progress`, and the number of its transaction.
type Progress<'a> = (&'a str, i64);

pub(super) struct Writer {
    pub(super) session: Session,
    known: Known,
}

/// What this connection has seen of one node.
#[derive(Default)]
struct Known {
    node: String,
    /// The value of its row; `None` if the journal lacks the trigger.
    reached: Option<i64>,
    /// The latest record of each run that has been checked since that row last changed otherwise.
    runs: HashMap<i64, i64>,
}

impl Writer {
    pub(super) fn new(session: Session) -> Self {
        Self { session, known: Known::default() }
    }

    /// After an error, the writer must not be used again.
    pub(super) async fn write(
        &mut self,
        batch: &Batch,
        progress: Progress<'_>,
    ) -> Result<Written, Error> {
        let Self { session, known } = self;
        if !batch.commits.is_empty() && known.node != batch.node {
            *known = Known::begin(session, &batch.node, progress.0).await?;
        }
        let (quick, checked) = known.partition(&batch.commits);
        let parts = batch.statements.len()
            + usize::from(!quick.is_empty())
            + usize::from(!checked.is_empty());
        let is_plain = parts <= 1 && batch.commits.iter().all(|commit| commit.effects.is_empty());
        // A single statement is a transaction of its own and needs only one round trip.
        let client = &session.client;
        let control = |sql: &'static str| async move {
            if is_plain { Ok(()) } else { client.batch_execute(sql).await }
        };
        let ((), added) =
            try_join(control("BEGIN"), known.append(session, quick, checked, progress)).await?;
        let mut statements = Vec::new();
        for commit in &batch.commits {
            if added.get(&commit.run) == Some(&true) {
                statements.extend(&commit.effects);
            }
        }
        let effects = statements.len();
        statements.extend(&batch.statements);
        let rows = session.pipeline(&statements).await?.split_off(effects);
        control("COMMIT").await?;
        let stored = batch.commits.iter().map(|commit| added.contains_key(&commit.run)).collect();
        Ok(Written { stored, rows })
    }
}

impl Known {
    /// Reads the row of the node before any of its runs is checked.
    async fn begin(session: &Session, node: &str, process: &str) -> Result<Self, Error> {
        let mut known = Self { node: node.to_owned(), ..Self::default() };
        if !node.is_empty() && !session.run(&sql!(HAS_TRIGGER)).await?.is_empty() {
            known.append_known(session, &[], (process, 0)).await?;
        }
        Ok(known)
    }

    /// Returns the commits that continue a known run, and the others.
    fn partition<'a>(&self, commits: &'a [Commit]) -> (Vec<&'a Commit>, Vec<&'a Commit>) {
        let is_next = |commit: &&Commit| self.runs.get(&commit.run) == Some(&(commit.sequence - 1));
        let (known, others): (Vec<_>, Vec<_>) = commits.iter().partition(is_next);
        let is_worthwhile = others.is_empty() || known.len() >= KNOWN_COMMITS_MIN;
        if is_worthwhile { (known, others) } else { (Vec::new(), commits.iter().collect()) }
    }

    /// Returns the runs whose commits are stored, and for each whether its record is new.
    async fn append<'a>(
        &mut self,
        session: &Session,
        mut quick: Vec<&'a Commit>,
        mut checked: Vec<&'a Commit>,
        progress: Progress<'_>,
    ) -> Result<HashMap<i64, bool>, Error> {
        if !quick.is_empty() && !self.append_known(session, &quick, progress).await? {
            checked.append(&mut quick);
        }
        let mut added: HashMap<_, _> = quick.iter().map(|commit| (commit.run, true)).collect();
        if !checked.is_empty() {
            let runs: Vec<_> = checked.iter().map(|commit| commit.run).collect();
            for row in insert(session, APPEND_CHECKED, &checked, &runs, progress, None).await? {
                added.insert(row.try_get(0)?, row.try_get(1)?);
            }
        }
        if self.runs.len() > KNOWN_RUNS_MAX {
            self.runs.clear();
        }
        if self.reached.is_some() {
            let stored =
                quick.iter().chain(&checked).filter(|it| added.get(&it.run) == Some(&true));
            self.runs.extend(stored.map(|commit| (commit.run, commit.sequence)));
        }
        Ok(added)
    }

    /// Returns whether the records were added. Otherwise, some actor was taken, and no run is known now.
    async fn append_known(
        &mut self,
        session: &Session,
        commits: &[&Commit],
        progress: Progress<'_>,
    ) -> Result<bool, Error> {
        let rows =
            insert(session, APPEND_KNOWN, commits, &self.reached, progress, Some(&self.node))
                .await?;
        let expected = self.reached.map(|reached| reached + 1);
        self.reached = rows.first().map(|row| row.try_get(0)).transpose()?;
        if self.reached != expected {
            self.runs.clear();
        }
        Ok(self.reached == expected)
    }
}

/// Runs one of the two statements. `fence` is what it compares.
async fn insert(
    session: &Session,
    statement: &'static str,
    commits: &[&Commit],
    fence: &(dyn ToSql + Sync),
    (process, number): Progress<'_>,
    node: Option<&String>,
) -> Result<Vec<tokio_postgres::Row>, Error> {
    let actors: Vec<_> = commits.iter().map(|commit| commit.actor).collect();
    let sequences: Vec<_> = commits.iter().map(|commit| commit.sequence).collect();
    let bodies: Vec<&[u8]> = commits.iter().map(|commit| commit.body.as_slice()).collect();
    let mut values: Vec<&(dyn ToSql + Sync)> =
        vec![&actors, fence, &sequences, &bodies, &process, &number];
    values.extend(node.map(|node| node as &(dyn ToSql + Sync)));
    session.client.query(&session.prepare(&sql!(statement)).await?, &values).await
}
