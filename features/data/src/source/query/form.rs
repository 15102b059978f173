//! What a query asks for: a text of SQL, or a short form that becomes one once the columns are known.
//!
//! - **QF-1** A short form returns its rows in one order, however DataFusion has spread its work. For
//!   that, the rows of its tables are numbered, and their numbers decide all ties.

use std::fmt;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Schema};
use serde::Deserialize;

use super::{Tables, categories, failed};
use crate::categories::is_ordered_text;
use crate::error::{DataError, Result};
use crate::source::numbered::ROW;
use crate::source::{Source, empty};
use crate::{columns, widening};

/// The table of a short form, and the second one of a join.
pub(crate) const INPUT: &str = "input";
pub(crate) const OTHER: &str = "other";

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) enum Form {
    Sql(String),
    /// Each key, and whether it is descending.
    Sort(Vec<(String, bool)>),
    /// Without keys, all columns count.
    Unique(Vec<String>),
    GroupBy {
        keys: Vec<String>,
        /// The name and the expression of each further column.
        aggregates: Vec<(String, String)>,
    },
    Join(Join),
    /// One version of a table that only the engine can read, as the user would describe it.
    Snapshot(String),
}

/// How `Pipeline::join` matches rows. A key that is null matches nothing.
///
/// # Examples
/// ```
/// use mobula_data::{Join, JoinKind};
///
/// let with_products = Join::on(["product"]).right_on(["id"]).kind(JoinKind::Left);
/// ```
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[must_use]
pub struct Join {
    on: Vec<String>,
    right_on: Vec<String>,
    kind: JoinKind,
    suffix: String,
}

/// Which rows a [`Join`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum JoinKind {
    /// Each pair of rows that match.
    Inner,
    /// The pairs, and the left rows without a match.
    Left,
    /// The pairs, and the right rows without a match, in the order of the right rows.
    Right,
    /// The pairs, and the rows of both sides without a match.
    Full,
    /// The left rows that have a match, once each, and with their own columns only.
    Semi,
    /// The left rows that have no match, with their own columns only.
    Anti,
}

impl Join {
    /// An inner join by columns that both sides have.
    pub fn on(keys: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let on: Vec<String> = keys.into_iter().map(Into::into).collect();
        Self { right_on: on.clone(), on, kind: JoinKind::Inner, suffix: "_right".into() }
    }

    /// Names the keys of the right side, if they have other names.
    pub fn right_on(self, keys: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { right_on: keys.into_iter().map(Into::into).collect(), ..self }
    }

    /// Sets which rows it returns (default [`JoinKind::Inner`]).
    pub fn kind(self, kind: JoinKind) -> Self {
        Self { kind, ..self }
    }

    /// Sets the ending for a right column whose name the left side has too (default `_right`).
    pub fn suffix(self, suffix: impl Into<String>) -> Self {
        Self { suffix: suffix.into(), ..self }
    }
}

impl Form {
    /// What is wrong with it, as far as that shows without its tables.
    pub(crate) fn mistake(&self) -> Option<&'static str> {
        match self {
            Self::Sort(keys) if keys.is_empty() => Some("`sort` needs at least one column"),
            Self::GroupBy { keys, aggregates } if keys.is_empty() && aggregates.is_empty() => {
                Some("`group_by` needs a key or an aggregate")
            }
            Self::GroupBy { aggregates, .. } if aggregates.iter().any(|it| lacks_order(&it.1)) => {
                Some(
                    "the rows of a group have no order; state one, as in `first_value(price order by time)`",
                )
            }
            Self::Join(join) if join.on.is_empty() || join.on.len() != join.right_on.len() => {
                Some("`join` needs at least one key, and as many for each side")
            }
            _ => None,
        }
    }

    /// The tables of a short form need the column [`ROW`] (QF-1).
    pub(super) fn is_short(&self) -> bool {
        !matches!(self, Self::Sql(_) | Self::Snapshot(_))
    }

    /// The SQL in it that the user has written.
    pub(super) fn written_sql(&self) -> String {
        match self {
            Self::Sql(text) => text.clone(),
            Self::GroupBy { aggregates, .. } => list(aggregates.iter().map(|it| it.1.clone())),
            _ => String::new(),
        }
    }

    /// In a join, the keys of a table without rows take the types of the other table's.
    pub(super) fn adapt_empty_keys(&self, tables: &mut Tables) {
        let (Self::Join(join), [(_, left), (_, right)]) = (self, tables) else { return };
        let type_for = |name: &str, own: &[String], others: &[String], other: &dyn Source| {
            empty::type_in(other, others.get(own.iter().position(|key| key == name)?)?)
        };
        *left = empty::adapted(left, |name| type_for(name, &join.on, &join.right_on, &**right));
        *right = empty::adapted(right, |name| type_for(name, &join.right_on, &join.on, &**left));
    }

    /// Fails if the tables lack a column that it names.
    pub(super) fn sql(&self, tables: &Tables) -> Result<String> {
        let table = |index: usize, name| Table { name, source: &*tables[index].1 };
        match self {
            Self::Sql(text) | Self::Snapshot(text) => Ok(text.clone()),
            Self::Sort(keys) => table(0, INPUT).sort(keys),
            Self::Unique(keys) => table(0, INPUT).unique(keys),
            Self::GroupBy { keys, aggregates } => table(0, INPUT).group_by(keys, aggregates),
            Self::Join(join) => table(0, INPUT).join(&table(1, OTHER), join),
        }
    }

    /// Describes its result. This text is stored in plans, where it tells one job from another.
    pub(crate) fn describe(&self, tables: &[String]) -> String {
        match self {
            Self::Snapshot(text) => text.clone(),
            _ => format!("the query `{self}` over {}", tables.join(", ")),
        }
    }
}

impl fmt::Display for Form {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |names: &[String]| list(names.iter().map(|name| quoted(name)));
        match self {
            Self::Sql(text) | Self::Snapshot(text) => f.write_str(text),
            Self::Sort(keys) => {
                let key = |(name, is_descending): &(String, bool)| {
                    format!("{} {}", quoted(name), direction(*is_descending))
                };
                write!(f, "sort({})", list(keys.iter().map(key)))
            }
            Self::Unique(keys) => write!(f, "unique({})", names(keys)),
            Self::GroupBy { keys, aggregates } => {
                write!(f, "group_by({}; {})", names(keys), list(aggregates.iter().map(aggregate)))
            }
            Self::Join(Join { on, right_on, kind, suffix }) => {
                write!(f, "{}({}; {}; {suffix})", kind.sql(), names(on), names(right_on))
            }
        }
    }
}

impl JoinKind {
    fn sql(self) -> &'static str {
        match self {
            Self::Inner => "inner join",
            Self::Left => "left join",
            Self::Right => "right join",
            Self::Full => "full join",
            Self::Semi => "left semi join",
            Self::Anti => "left anti join",
        }
    }
}

/// A table of a short form.
struct Table<'a> {
    name: &'static str,
    source: &'a dyn Source,
}

impl Table<'_> {
    fn sort(&self, keys: &[(String, bool)]) -> Result<String> {
        let order = keys.iter().map(|(key, is_descending)| self.order(key, *is_descending));
        let order = order.collect::<Result<Vec<_>>>()?.join(", ");
        Ok(format!("select {} from {} order by {order}, {ROW}", self.all(), quoted(self.name)))
    }

    fn unique(&self, keys: &[String]) -> Result<String> {
        let (all, from) = (self.all(), quoted(self.name));
        // pandas stores the numbers of the rows of a filtered frame in such a column.
        let own = self.names().filter(|name| !name.starts_with("__index_level_"));
        let keys = match keys {
            [] => list(own.map(|name| self.column(name))),
            keys => self.checked(keys)?.join(", "),
        };
        let firsts = format!("select min({ROW}) from {from} group by {keys}");
        Ok(format!("select {all} from {from} where {ROW} in ({firsts}) order by {ROW}"))
    }

    fn group_by(&self, keys: &[String], aggregates: &[(String, String)]) -> Result<String> {
        let groups = self.checked(keys)?;
        let selected = list(groups.iter().cloned().chain(aggregates.iter().map(aggregate)));
        let select = format!("select {selected} from {}", quoted(self.name));
        if keys.is_empty() {
            return Ok(select);
        }
        let order = keys.iter().map(|key| self.order(key, false)).collect::<Result<Vec<_>>>()?;
        Ok(format!("{select} group by {} order by {}", groups.join(", "), order.join(", ")))
    }

    fn join(&self, other: &Self, join: &Join) -> Result<String> {
        let pairs = || join.on.iter().zip(&join.right_on);
        pairs().try_for_each(|(left, right)| self.check_comparable(left, other, right))?;
        let equal = pairs().map(|(l, r)| format!("{} = {}", self.column(l), other.column(r)));
        let condition = equal.collect::<Vec<_>>().join(" and ");
        // A key that has the same name on both sides becomes one column.
        let is_shared = |name: &str| pairs().any(|(left, right)| left == name && right == name);
        let left = self.names().map(|name| match join.kind {
            JoinKind::Right | JoinKind::Full if is_shared(name) => {
                let (left, right) = (self.decoded(name), other.decoded(name));
                format!("coalesce({left}, {right}) as {}", quoted(name))
            }
            _ => format!("{} as {}", self.column(name), quoted(name)),
        });
        let is_left = |name: &str| self.names().any(|it| it == name);
        let has_right = !matches!(join.kind, JoinKind::Semi | JoinKind::Anti);
        let mut right = Vec::new();
        for name in other.names().filter(|name| has_right && !is_shared(name)) {
            let new = format!("{name}{}", if is_left(name) { &*join.suffix } else { "" });
            if is_left(&new) || (new != name && other.names().any(|it| it == new)) {
                let mistake =
                    format!("the join would have two columns `{new}`; set another `suffix`");
                return Err(DataError::Invalid(mistake));
            }
            right.push(format!("{} as {}", other.column(name), quoted(&new)));
        }
        let (left_row, right_row) = (self.column(ROW), other.column(ROW));
        let (selected, order) = match join.kind {
            JoinKind::Semi | JoinKind::Anti => (list(left), left_row),
            JoinKind::Right => (list(left.chain(right)), format!("{right_row}, {left_row}")),
            _ => (list(left.chain(right)), format!("{left_row} nulls last, {right_row}")),
        };
        let from = format!("{} {} {}", quoted(self.name), join.kind.sql(), quoted(other.name));
        Ok(format!("select {selected} from {from} on {condition} order by {order}"))
    }

    /// DataFusion would compare text with numbers, for which `007` is `7`, and would round integers to floats.
    fn check_comparable(&self, key: &str, other: &Self, other_key: &str) -> Result<()> {
        let [left, right] = [(self, key), (other, other_key)].map(|(table, key)| {
            let field = table.schema().field(table.index_of(key)?);
            Ok(Schema::new(vec![field.clone().with_name("key")]))
        });
        let (left, right) = (left?, right?);
        let has_common_type = widening::widened(&left, &right).is_ok();
        let (left, right) = (left.field(0).data_type(), right.field(0).data_type());
        let rounds = |one: &DataType, other: &DataType| one.is_integer() && other.is_floating();
        if has_common_type && !rounds(left, right) && !rounds(right, left) {
            return Ok(());
        }
        Err(DataError::Invalid(format!(
            "the key `{key}` has the type {left} on the left, and `{other_key}` has {right} on the right; give both one type"
        )))
    }

    /// The categories of two tables together may be more than the codes of either can count.
    fn decoded(&self, name: &str) -> String {
        match self.schema().fields().find(name).map(|(_, field)| field.data_type()) {
            Some(DataType::Dictionary(_, values)) => {
                format!("arrow_cast({}, '{values}')", self.column(name))
            }
            _ => self.column(name),
        }
    }

    /// Ordered categories are sorted by their order, of which DataFusion knows nothing.
    fn order(&self, key: &str, is_descending: bool) -> Result<String> {
        let (index, column) = (self.index_of(key)?, self.column(key));
        let by = |value: &str| format!("{value} {} nulls last", direction(is_descending));
        let field = self.schema().field(index);
        if field.data_type().is_floating() {
            // DataFusion would sort -0.0 before 0.0, although the two are one key.
            return Ok(by(&format!("{column} + 0.0")));
        }
        if !is_ordered_text(field) {
            return Ok(by(&column));
        }
        let Some(sample) = categories::sample(self.source, key)? else { return Ok(by(&column)) };
        let values = sample.column(0).as_any_dictionary().values();
        let values = cast(values, &DataType::Utf8).map_err(failed)?;
        let ranks = values.as_string::<i32>().iter().flatten().enumerate();
        let cases: String = ranks
            .map(|(rank, value)| format!(" when '{}' then {rank}", value.replace('\'', "''")))
            .collect();
        Ok(list([by(&format!("case cast({column} as text){cases} end")), by(&column)]))
    }

    fn checked(&self, keys: &[String]) -> Result<Vec<String>> {
        keys.iter().map(|key| self.index_of(key).map(|_| self.column(key))).collect()
    }

    fn index_of(&self, name: &str) -> Result<usize> {
        let own = self.schema().fields().iter().filter(|field| field.name() != ROW).cloned();
        columns::index_of(&Schema::new(own.collect::<Vec<_>>()), name).map_err(DataError::Invalid)
    }

    fn all(&self) -> String {
        list(self.names().map(|name| self.column(name)))
    }

    fn column(&self, name: &str) -> String {
        format!("{}.{}", quoted(self.name), quoted(name))
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.schema().fields().iter().map(|field| field.name().as_str()).filter(|name| *name != ROW)
    }

    fn schema(&self) -> &Schema {
        &self.source.outline().schema
    }
}

fn has_order_by(sql: &str) -> bool {
    let words: Vec<_> = sql.split_whitespace().map(str::to_lowercase).collect();
    words.windows(2).any(|pair| pair == ["order", "by"])
}

/// Whether an aggregate depends on the order of its rows, which DataFusion loses when it spills.
fn lacks_order(expression: &str) -> bool {
    let dense: String = expression.to_lowercase().split_whitespace().collect();
    let functions = ["first_value(", "last_value(", "nth_value(", "array_agg(", "string_agg("];
    functions.iter().any(|it| dense.contains(it)) && !has_order_by(expression)
}

fn aggregate((name, expression): &(String, String)) -> String {
    format!("({expression}) as {}", quoted(name))
}

fn direction(is_descending: bool) -> &'static str {
    if is_descending { "desc" } else { "asc" }
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn list(items: impl IntoIterator<Item = String>) -> String {
    items.into_iter().collect::<Vec<_>>().join(", ")
}
