//! Rewrites a query so that it gives the right value or fails, where DataFusion would give a wrong one.
//!
//! - **QX-1** Narrow integers are added, subtracted and multiplied with 64 bits, and sums are computed with 256.
//!   Converting the result back to its own type is checked.
//! - **QX-2** In `min` and `max`, NaN is above all numbers. DataFusion 55 loses values beside it in groups.
//! - **QX-3** The columns of the result keep their names and types.
//!
//! Only DataFusion knows the type of an expression. So each rewrite suits all numbers, and is left out if
//! DataFusion cannot plan it, as for a date.

use std::collections::BTreeSet;
use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};

use super::Tables;
use super::sites::{Kind, Site, sites_in};
use crate::columns::map_leaves;
use crate::error::Result;

/// The ends of the names of the functions that return `UInt64`.
const UNSIGNED_FUNCTIONS: &str = "row_number rank ntile cardinality approx_distinct regr_count array_length \
                                  list_length _ndims _dims _position _positions _indexof";

/// Returns the columns of a query, or `None` if DataFusion refuses it.
type Plan<'a> = &'a mut dyn FnMut(&str) -> Result<Option<SchemaRef>>;

/// A rewritten query.
pub(super) struct Exact {
    pub(super) text: String,
    columns: SchemaRef,
    /// The columns of the query as it was written.
    stated: SchemaRef,
}

impl Exact {
    /// Returns `None` if the query needs no change.
    pub(super) fn of(
        sql: &str,
        stated: &SchemaRef,
        tables: &Tables,
        plan: Plan<'_>,
    ) -> Result<Option<Self>> {
        let fields = tables.iter().flat_map(|(_, table)| table.outline().schema.fields());
        let text = sql.to_lowercase();
        let fields =
            &fields.filter(|it| text.contains(&it.name().to_lowercase())).cloned().collect();
        let rewriter =
            Rewriter { sql, sites: sites_to_try(sql, fields), one: neutral_factor(sql, fields) };
        let keys = BTreeSet::from_iter(rewriter.sites.iter().map(|site| site.key.as_str()));
        let (mut untried, mut accepted) = (vec![Vec::from_iter(keys)], BTreeSet::new());
        let mut exact = None;
        // Most queries take all rewrites at once. Otherwise, a bisection finds the rewrites that they take.
        while let Some(keys) = untried.pop().filter(|keys| !keys.is_empty()) {
            let chosen = accepted.iter().chain(&keys).copied().collect();
            let text = rewriter.rewritten(0..sql.len(), &chosen);
            if let Some(columns) = plan(&text)? {
                (exact, accepted) = (Some(Self { text, columns, stated: stated.clone() }), chosen);
            } else if keys.len() > 1 {
                untried.extend(keys.chunks(keys.len().div_ceil(2)).map(<[_]>::to_vec));
            }
        }
        Ok(exact)
    }

    /// Gives rows of the rewritten query the names and the types of the written one (QX-3).
    pub(super) fn restored(&self, rows: &RecordBatch) -> Result<RecordBatch, String> {
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        let (mut fields, mut columns) = (Vec::new(), Vec::new());
        let planned = self.stated.fields().iter().zip(self.columns.fields());
        for ((stated, wide), column) in planned.zip(rows.columns()) {
            let (name, kind) = (stated.name(), stated.data_type());
            let column = match wide.data_type() == kind {
                true => column.clone(),
                false => cast_with_options(column, kind, &strict).map_err(|cause| {
                    format!("`{name}` overflows its type ({cause}); widen an operand, as in `cents::bigint * units`")
                })?,
            };
            fields.push(Field::new(name, column.data_type().clone(), true));
            columns.push(column);
        }
        RecordBatch::try_new(Schema::new(fields).into(), columns).map_err(|it| it.to_string())
    }
}

/// Adds the remedy to the failure of a conversion that a rewrite may have added.
pub(super) fn explained(cause: String) -> String {
    if cause.contains("out of range Int64") || cause.contains("out of range UInt64") {
        format!("{cause}; a sum beyond 64 bits needs decimals, as in `sum(cents::decimal(38, 0))`")
    } else if cause.contains("Cannot cast to Decimal") || cause.contains("too large to store") {
        format!(
            "{cause}; a decimal has at most 38 digits, so give it fewer places, or use `double`"
        )
    } else {
        cause
    }
}

struct Rewriter<'a> {
    sql: &'a str,
    sites: Vec<Site>,
    one: &'static str,
}

impl Rewriter<'_> {
    /// Returns a part of the text, in which the sites with these keys are replaced.
    fn rewritten(&self, part: Range<usize>, keys: &BTreeSet<&str>) -> String {
        let (mut text, mut at) = (String::new(), part.start);
        for site in self.sites.iter().filter(|site| keys.contains(site.key.as_str())) {
            if at <= site.whole.start && site.whole.end <= part.end {
                text += &self.sql[at..site.whole.start];
                text += &self.replacement(site, keys);
                at = site.whole.end;
            }
        }
        text + &self.sql[at..part.end]
    }

    fn replacement(&self, Site { kind, whole, value, .. }: &Site, keys: &BTreeSet<&str>) -> String {
        if *kind == Kind::Operator {
            return format!(" * {} {}", self.one, &self.sql[whole.clone()]);
        }
        // All three functions have names of three letters.
        let opening = &self.sql[whole.start + 3..value.start];
        let closing = self.rewritten(value.end..whole.end, keys);
        let call = |name: &str, argument: &str| format!("{name}{opening} {argument}{closing}");
        let x = &format!("({})", self.rewritten(value.clone(), keys));
        let only =
            |name, condition: &str| call(name, &format!("case when {condition} then {x} end"));
        let (first, second, last) = match kind {
            Kind::Max => (
                only("max", &format!("isnan({x})")),
                only("max", &format!("{x}::double > '-inf'::double")),
                call("min", x),
            ),
            Kind::Min => (
                only("min", &format!("not isnan({x}) and {x}::double < 'inf'::double")),
                only("max", &format!("not isnan({x})")),
                call("max", x),
            ),
            Kind::Sum | Kind::Operator => {
                let wide = call("sum", &format!("{x} + arrow_cast(0, 'Decimal256(1, 0)')"));
                return format!(" cast_to_type({wide}, {})", call("sum", x));
            }
        };
        format!(" coalesce({first}, {second}, {last})")
    }
}

/// Returns the sites without those that a rewrite would harm, or that plainly need none.
fn sites_to_try(sql: &str, columns: &Fields) -> Vec<Site> {
    // DataFusion cuts off the places of a short decimal that meets an integer of 64 bits.
    let has_short_decimals =
        holds(columns, |kind| matches!(kind, DataType::Decimal32(..) | DataType::Decimal64(..)));
    // Without a subquery, a name is that of a column. Each trial that this spares would plan the whole query.
    let is_flat = sql.to_lowercase().matches("select").count() == 1;
    let is_without_nan = |value: &str| {
        let name = value.trim().trim_matches('"');
        let named = columns.iter().filter(|it| it.name().eq_ignore_ascii_case(name));
        let named = named.cloned().collect::<Fields>();
        is_flat && !named.is_empty() && !holds(&named, DataType::is_floating)
    };
    let is_needed = |site: &Site| match site.kind {
        Kind::Operator => !has_short_decimals,
        Kind::Min | Kind::Max => !is_without_nan(&sql[site.value.clone()]),
        Kind::Sum => true,
    };
    sites_in(sql).into_iter().filter(is_needed).collect()
}

/// Returns a factor that widens integers. With one of 64 bits, DataFusion would turn an unsigned integer of that
/// size into a decimal, which divides differently.
fn neutral_factor(sql: &str, columns: &Fields) -> &'static str {
    let code = String::from_iter(sql.to_lowercase().split_whitespace());
    let has_unsigned = holds(columns, |kind| *kind == DataType::UInt64)
        || UNSIGNED_FUNCTIONS.split(' ').any(|name| code.contains(&format!("{name}(")));
    if has_unsigned { "arrow_cast(1, 'UInt32')" } else { "1" }
}

/// Whether any column has such a type, at any depth.
fn holds(columns: &Fields, is_meant: fn(&DataType) -> bool) -> bool {
    let mut is_found = false;
    map_leaves(columns, &mut |kind| {
        is_found |= match kind {
            DataType::Dictionary(_, values) => is_meant(values),
            _ => is_meant(kind),
        };
        kind.clone()
    });
    is_found
}
