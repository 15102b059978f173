//! The statements that both nodes and operators use.

use crate::codec::{Name, unique_id};
use crate::store::{Statement, sql};

/// Selects the next records of an actor after the number `after`.
pub(crate) fn records(actor: i64, after: i64) -> Statement {
    some_records(actor, after, 512)
}

pub(crate) fn some_records(actor: i64, after: i64, limit: i64) -> Statement {
    sql!(
        "SELECT sequence, body FROM mobula_record WHERE actor = $1 AND sequence > $2 ORDER BY sequence LIMIT $3",
        actor,
        after,
        limit,
    )
}

/// Deletes everything about an actor. The first statement fences a run that is still active, and
/// returns a row if the actor exists.
pub(crate) fn erase(actor: &Name, format: u32) -> Vec<Statement> {
    let statements = [
        "UPDATE mobula_actor SET run = 0 WHERE kind = $1 AND name = $2 RETURNING id",
        "DELETE FROM mobula_record WHERE actor = (SELECT id FROM mobula_actor WHERE kind = $1 AND name = $2)",
        "DELETE FROM mobula_snapshot WHERE actor = (SELECT id FROM mobula_actor WHERE kind = $1 AND name = $2)",
        "DELETE FROM mobula_message WHERE kind = $1 AND name = $2",
        "DELETE FROM mobula_actor WHERE kind = $1 AND name = $2",
    ];
    let (kind, name) = (&*actor.kind, &*actor.name);
    let mut statements = Vec::from(statements.map(|sql| sql!(sql, kind, name)));
    if format >= 3 {
        statements.extend([
            // Its answers may be all that is left of a keyed actor.
            sql!("DELETE FROM mobula_answer WHERE kind = $1 AND name = $2 RETURNING id", kind, name),
            sql!("UPDATE mobula_projected SET sequence = -1, erasures = erasures + 1 WHERE kind = $1 AND name = $2", kind, name),
            // A projection does not read the bodies of its messages.
            sql!(
                "INSERT INTO mobula_message (kind, name, due_at, body)
                 SELECT projection, name, 0, $3 FROM mobula_projected WHERE kind = $1 AND name = $2",
                kind, name, Vec::new(),
            ),
        ]);
    }
    statements
}

/// Makes the nodes check the entities that they have in memory.
pub(crate) fn count_erasure() -> Statement {
    sql!(
        "INSERT INTO mobula_progress AS p VALUES ('erasures', 1) ON CONFLICT (name)
         DO UPDATE SET reached = p.reached + 1"
    )
}

/// Selects what [`count_erasure`] has counted.
pub(crate) fn erasures() -> Statement {
    sql!("SELECT reached FROM mobula_progress WHERE name = 'erasures'")
}

/// Tells the projections that have begun with an entity while its erasure was being committed.
pub(crate) fn tell_late_projections(actor: &Name) -> Statement {
    sql!(
        "INSERT INTO mobula_message (kind, name, due_at, body) SELECT projection, name, 0, $3
         FROM mobula_projected WHERE kind = $1 AND name = $2 AND sequence >= 0",
        &*actor.kind,
        &*actor.name,
        Vec::new(),
    )
}

/// Begins the name of a build that removes the rows of each entity first, since they may be ahead of it.
pub(crate) const AFTER_LOSS: &str = "after a loss ";

/// Makes projections and running nodes distrust what they know, because the journal has lost commits.
pub(crate) fn after_loss() -> Vec<Statement> {
    let build = format!("{AFTER_LOSS}{}", unique_id());
    vec![
        sql!("UPDATE mobula_meta SET value = $1 WHERE name LIKE 'projection:%'", build),
        // A step of one could arrive just where a node had been.
        sql!("UPDATE mobula_progress SET reached = reached + 1000000000 WHERE name LIKE 'node %'"),
    ]
}
