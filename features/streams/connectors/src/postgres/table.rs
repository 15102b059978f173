//! The statements that put JSON objects into the columns of a table, and delete them again.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use mobula_actors::Fault;
use tokio_postgres::Row;

use super::values::{ColumnType, TextInBytea};
use crate::fields::{Fields, fields, has_null};
use crate::{BYTES_MARK, Item, Standing};

/// The size of the rows from which a further statement is begun.
const STATEMENT_BYTES: usize = 256 << 10;

/// The server quotes all names, so that none of the user's text becomes SQL. Domains and arrays may be
/// stacked in any order above the type of the values.
pub(super) const COLUMNS: &str =
    "SELECT attrelid::regclass::text, attname::text, quote_ident(attname),
        format_type(atttypid, atttypmod), base.name, base.is_array,
        EXISTS (SELECT FROM pg_constraint WHERE conrelid = attrelid AND contype = 'p' AND attnum = ANY (conkey))
    FROM pg_attribute, LATERAL (
        WITH RECURSIVE layer (id, is_array) AS (
            SELECT atttypid, false
            UNION ALL
            SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, is_array OR typtype <> 'd'
            FROM layer JOIN pg_type ON pg_type.oid = id WHERE typtype = 'd' OR typcategory = 'A')
        SELECT typname::text AS name, is_array FROM layer JOIN pg_type ON pg_type.oid = id
        WHERE typtype <> 'd' AND typcategory <> 'A') AS base
    WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum";

/// For how many keys a table remembers the window. A key that lacks the window soon comes again.
const SAMPLED_KEYS: usize = 4_096;

pub(super) type Change<'a> = (&'a Item, Standing);

/// The columns by which rows are upserted.
#[derive(Clone)]
pub(super) enum Key {
    Columns(Vec<String>),
    Primary,
}

#[derive(Default)]
pub(super) struct PostgresTable {
    quoted: String,
    columns: Vec<Column>,
    /// The times of the provisional results that some keys have.
    windows: HashMap<Vec<String>, i64>,
}

struct Column {
    name: String,
    quoted: String,
    sql_type: String,
    /// The type as which its field is read, and the expression that makes its value of that.
    read_as: String,
    value: String,
    is_key: bool,
    holds_bytes: bool,
}

/// A statement with its parameter, which is a JSON array.
pub(super) struct Statement {
    pub(super) sql: String,
    pub(super) rows: String,
}

impl PostgresTable {
    /// Takes the result of [`COLUMNS`].
    pub(super) fn new(rows: &[Row], key: Option<&Key>, bytea: TextInBytea) -> Result<Self, Fault> {
        let mut table = Self::default();
        for row in rows {
            table.quoted = row.try_get(0)?;
            let (name, quoted): (String, String) = (row.try_get(1)?, row.try_get(2)?);
            let kind = ColumnType {
                sql: row.try_get(3)?,
                base: row.try_get(4)?,
                is_array: row.try_get(5)?,
            };
            let (read_as, value) = kind.reading(&format!("item.{quoted}"), bytea);
            table.columns.push(Column {
                is_key: match key {
                    Some(Key::Columns(names)) => names.contains(&name),
                    Some(Key::Primary) => row.try_get(6)?,
                    None => false,
                },
                holds_bytes: kind.base == "bytea",
                sql_type: kind.sql.to_owned(),
                name,
                quoted,
                read_as,
                value,
            });
        }
        match key {
            Some(Key::Columns(names)) => {
                names.iter().try_for_each(|name| table.require(name, "correct `upsert`"))?
            }
            Some(Key::Primary) if table.key().next().is_none() => {
                return Err(Fault::permanent(
                    "it has no primary key: add one, or name the columns of `upsert`",
                ));
            }
            _ => {}
        }
        Ok(table)
    }

    /// Consecutive items with the same fields share a statement, which leaves the other columns alone. So do
    /// consecutive retractions.
    pub(super) fn statements(&self, items: &[Change<'_>]) -> Result<Vec<Statement>, Fault> {
        let (mut statements, mut previous) = (Vec::<Statement>::new(), (false, Fields::new()));
        for (standing, json, fields) in self.rows_of(items)? {
            let is_retraction = standing == Standing::Retraction;
            let json = &*self.without_marks(json, &fields);
            let is_alike = is_retraction == previous.0
                && fields.iter().map(|it| &it.0).eq(previous.1.iter().map(|it| &it.0));
            match statements.last_mut().filter(|it| is_alike && it.rows.len() < STATEMENT_BYTES) {
                Some(statement) => statement.rows.extend([",", json]),
                None => {
                    let sql = if is_retraction { self.delete() } else { self.insert(&fields)? };
                    statements.push(Statement { sql, rows: format!("[{json}") });
                }
            }
            previous = (is_retraction, fields);
        }
        statements.iter_mut().for_each(|statement| statement.rows.push(']'));
        Ok(statements)
    }

    /// Refuses results of different windows under one key, since a late event would put the older one there.
    pub(super) fn check_windows(&mut self, items: &[Change<'_>]) -> Result<(), Fault> {
        for &(item, standing) in items.iter().filter(|it| it.1 != Standing::Final) {
            // Such an item is refused when it is written, which also says which one it is.
            let Ok(fields) = self.fields_of(str::from_utf8(&item.value)?) else { continue };
            let key = self.key_in(&fields);
            if self.windows.remove(&key).is_some_and(|time| time != item.time) {
                return Err(Fault::permanent(format!(
                    "two windows have the key {} of `upsert`, so a late event would put the older one into its row: add `window_start` to the key, or state a `lateness` of 0",
                    key.join(", ")
                )));
            }
            if standing == Standing::Provisional && self.windows.len() < SAMPLED_KEYS {
                self.windows.insert(key, item.time);
            }
        }
        Ok(())
    }

    /// Whether the table says the window of a row in a column outside the key. The windows before a restart are
    /// not known, so this is all that tells of a row that an older window replaces.
    pub(super) fn has_window_beside_key(&self) -> bool {
        let is_window = |name: &str| matches!(name, "window_start" | "window_end");
        !self.key().any(|column| is_window(&column.name))
            && self.columns.iter().any(|column| is_window(&column.name))
    }

    /// Returns a column of the key for which the item has null.
    pub(super) fn null_key_of(&self, item: &Item) -> Option<String> {
        self.key().map(|column| column.name.clone()).find(|name| has_null(&item.value, name))
    }

    fn column_of_bytes(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.holds_bytes && column.name == name)
    }

    fn key(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| column.is_key)
    }

    /// Returns the rows with their fields. A retraction is left out if a later item has its key, so that the row
    /// is updated and keeps its other columns.
    fn rows_of<'a>(
        &self,
        items: &[Change<'a>],
    ) -> Result<Vec<(Standing, &'a str, Fields<'a>)>, Fault> {
        let (mut rows, mut later_keys) = (Vec::new(), HashSet::new());
        let has_retractions = items.iter().any(|it| it.1 == Standing::Retraction);
        for &(item, standing) in items.iter().rev() {
            let json = str::from_utf8(&item.value)?;
            let fields = self.fields_of(json)?;
            let is_last_of_key = has_retractions && later_keys.insert(self.key_in(&fields));
            if is_last_of_key || standing != Standing::Retraction {
                rows.push((standing, json, fields));
            }
        }
        rows.reverse();
        Ok(rows)
    }

    fn key_in(&self, fields: &Fields<'_>) -> Vec<String> {
        let key = fields.iter().filter(|it| self.key().any(|column| column.name == it.0));
        key.map(|it| it.1.to_owned()).collect()
    }

    fn delete(&self) -> String {
        let list =
            |part: fn(&Column) -> String| self.key().map(part).collect::<Vec<_>>().join(", ");
        let (names, types) =
            (list(|it| it.quoted.clone()), list(|it| format!("{} {}", it.quoted, it.read_as)));
        let values = list(|it| format!("({})::{}", it.value, it.sql_type));
        format!(
            "DELETE FROM {} WHERE ({names}) IN (SELECT {values} FROM json_to_recordset($1::json) AS item ({types}))",
            self.quoted
        )
    }

    fn fields_of<'a>(&self, json: &'a str) -> Result<Fields<'a>, Fault> {
        let refused = |problem: &str| {
            Fault::permanent(format!("the event {json:.200} {problem}: change it with `map`"))
        };
        let mut fields = fields(json).map_err(|_| refused("has no named fields"))?;
        fields.sort_unstable();
        let has = |column: &Column| fields.iter().any(|it| it.0 == column.name && it.1 != "null");
        match self.columns.iter().find(|column| column.is_key && !has(column)) {
            Some(key) => Err(refused(&format!("has no `{}`, which `upsert` needs", key.name))),
            None => Ok(fields),
        }
    }

    /// Writes the marked bytes in columns of bytes as hexadecimal text, which means bytes under every option.
    /// Other columns get their Base64.
    fn without_marks<'a>(&self, json: &'a str, fields: &Fields<'_>) -> Cow<'a, str> {
        let Some((first, rest)) = json.split_once(char::from(BYTES_MARK)) else {
            return json.into();
        };
        // Fields and pieces are parts of the same text, so their addresses say which field a piece is in.
        let is_for_bytes = |piece: &str| {
            let field =
                fields.iter().find(|it| it.1.as_bytes().as_ptr_range().contains(&piece.as_ptr()));
            field.is_some_and(|(name, _)| self.column_of_bytes(name).is_some())
        };
        let mut row = first.to_owned();
        for piece in rest.split(char::from(BYTES_MARK)) {
            let converted = is_for_bytes(piece).then(|| as_hexadecimal(piece)).flatten();
            row += converted.as_deref().unwrap_or(piece);
        }
        row.into()
    }

    fn require(&self, name: &str, remedy: &str) -> Result<(), Fault> {
        let names = || self.columns.iter().map(|column| column.name.as_str());
        if names().any(|it| it == name) {
            return Ok(());
        }
        let names = names().collect::<Vec<_>>().join(", ");
        Err(Fault::permanent(format!(
            "it has no column `{name}`, only {names}: add it, or {remedy}"
        )))
    }

    fn insert(&self, fields: &Fields<'_>) -> Result<String, Fault> {
        fields.iter().try_for_each(|it| self.require(&it.0, "remove that field with `map`"))?;
        let table = &self.quoted;
        if fields.is_empty() {
            return Ok(format!("INSERT INTO {table} SELECT FROM json_array_elements($1::json)"));
        }
        let used =
            || self.columns.iter().filter(|column| fields.iter().any(|it| it.0 == column.name));
        let list = |part: fn(&Column) -> Option<String>| {
            used().filter_map(part).collect::<Vec<_>>().join(", ")
        };
        let names = list(|it| Some(it.quoted.clone()));
        let types = list(|it| Some(format!("{} {}", it.quoted, it.read_as)));
        let values = list(|it| Some(format!("{} AS {}", it.value, it.quoted)));
        let rows = format!(
            "(SELECT {values}, mobula_order FROM ROWS FROM (json_to_recordset($1::json) AS ({types}))
            WITH ORDINALITY AS item ({names}, mobula_order)) AS item"
        );
        let key = list(|it| it.is_key.then(|| it.quoted.clone()));
        if key.is_empty() {
            return Ok(format!("INSERT INTO {table} ({names}) SELECT {names} FROM {rows}"));
        }
        let changes = list(|it| (!it.is_key).then(|| format!("{0} = excluded.{0}", it.quoted)));
        let action = if changes.is_empty() { "NOTHING" } else { "UPDATE SET" };
        // Only the server knows which keys are equal, and one statement may change a row only once.
        Ok(format!(
            "INSERT INTO {table} ({names}) SELECT DISTINCT ON ({key}) {names} FROM {rows}
            ORDER BY {key}, mobula_order DESC ON CONFLICT ({key}) DO {action} {changes}"
        ))
    }
}

/// Converts the string of Base64 with which some JSON begins.
fn as_hexadecimal(json: &str) -> Option<String> {
    let (base64, rest) = json.strip_prefix('"')?.split_once('"')?;
    let halves = BASE64_STANDARD.decode(base64).ok()?.into_iter().flat_map(|it| [it >> 4, it & 15]);
    let digits: String = halves.filter_map(|half| char::from_digit(half.into(), 16)).collect();
    Some(format!(r#""\\x{digits}"{rest}"#))
}
