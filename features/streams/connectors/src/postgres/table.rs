//! The statements that put JSON objects into the columns of a table.

use std::borrow::Cow;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use mobula_actors::Fault;
use tokio_postgres::Row;

use super::values::{ColumnType, TextInBytea};
use crate::fields::{Fields, fields};
use crate::{BYTES_MARK, Item};

/// The size of the rows from which a further statement is begun.
const INSERT_BYTES: usize = 256 << 10;

/// The server quotes all names, so that none of the user's text becomes SQL. Domains and arrays may be
/// stacked in any order above the type of the values.
pub(super) const COLUMNS: &str =
    "SELECT attrelid::regclass::text, attname::text, quote_ident(attname),
        format_type(atttypid, atttypmod), base.name, base.is_array
    FROM pg_attribute, LATERAL (
        WITH RECURSIVE layer (id, is_array) AS (
            SELECT atttypid, false
            UNION ALL
            SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, is_array OR typtype <> 'd'
            FROM layer JOIN pg_type ON pg_type.oid = id WHERE typtype = 'd' OR typcategory = 'A')
        SELECT typname::text AS name, is_array FROM layer JOIN pg_type ON pg_type.oid = id
        WHERE typtype <> 'd' AND typcategory <> 'A') AS base
    WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum";

#[derive(Default)]
pub(super) struct PostgresTable {
    quoted: String,
    columns: Vec<Column>,
}

struct Column {
    name: String,
    quoted: String,
    /// The type as which its field is read, and the expression that makes its value of that.
    read_as: String,
    value: String,
    is_key: bool,
    holds_bytes: bool,
}

/// A statement with its parameter, which is a JSON array.
pub(super) struct Insert {
    pub(super) sql: String,
    pub(super) rows: String,
}

impl PostgresTable {
    /// Takes the result of [`COLUMNS`].
    pub(super) fn new(rows: &[Row], key: &[String], bytea: TextInBytea) -> Result<Self, Fault> {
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
                is_key: key.contains(&name),
                holds_bytes: kind.base == "bytea",
                name,
                quoted,
                read_as,
                value,
            });
        }
        key.iter().try_for_each(|name| table.require(name, "correct `upsert`"))?;
        Ok(table)
    }

    /// Consecutive items with the same fields share a statement, which leaves the other columns alone.
    pub(super) fn inserts(&self, items: &[Item]) -> Result<Vec<Insert>, Fault> {
        let (mut inserts, mut previous) = (Vec::<Insert>::new(), Fields::new());
        for item in items {
            let json = str::from_utf8(&item.value)?;
            let fields = self.fields_of(json)?;
            let json = &*self.without_marks(json, &fields);
            let is_alike = fields.iter().map(|it| &it.0).eq(previous.iter().map(|it| &it.0));
            match inserts.last_mut().filter(|it| is_alike && it.rows.len() < INSERT_BYTES) {
                Some(insert) => insert.rows.extend([",", json]),
                None => inserts.push(Insert { sql: self.sql(&fields)?, rows: format!("[{json}") }),
            }
            previous = fields;
        }
        inserts.iter_mut().for_each(|insert| insert.rows.push(']'));
        Ok(inserts)
    }

    pub(super) fn holds_bytes(&self) -> bool {
        self.columns.iter().any(|column| column.holds_bytes)
    }

    /// Returns a column of bytes for which the item has text that is valid Base64.
    pub(super) fn column_with_base64(&self, item: &Item) -> Option<&str> {
        let json = str::from_utf8(&item.value).ok()?;
        let row = self.without_marks(json, &fields(json).ok()?);
        fields(&row).ok()?.iter().find_map(|(name, value)| {
            let column = self.column_of_bytes(name)?;
            let mut strings = value.split('"').skip(1).step_by(2);
            let is_base64 = |text: &str| !text.is_empty() && BASE64_STANDARD.decode(text).is_ok();
            strings.any(is_base64).then_some(column.name.as_str())
        })
    }

    fn column_of_bytes(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.holds_bytes && column.name == name)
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

    fn sql(&self, fields: &Fields<'_>) -> Result<String, Fault> {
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
