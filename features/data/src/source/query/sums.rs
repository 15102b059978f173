//! Makes the sums of integers in `group_by` exact or lets them fail, where DataFusion would wrap around.
//!
//! Only DataFusion knows the type of an expression. So the query is planned with each sum as a further column,
//! and those of integers are then computed as decimals, whose conversion back is checked.

use std::ops::Range;

use arrow::datatypes::{Schema, SchemaRef};

use super::form::{Form, has_order_by};

/// One call of `sum`, by its places in an expression.
struct Sum {
    /// The call with its `filter`.
    whole: Range<usize>,
    value: Range<usize>,
}

/// Returns the form with a further column for each of its sums.
pub(super) fn with_probes(form: &Form) -> Form {
    let mut form = form.clone();
    if let Form::GroupBy { aggregates, .. } = &mut form {
        let sums = aggregates.iter().flat_map(|(_, sql)| sums_in(sql).map(|it| &sql[it.whole]));
        let probes = sums.enumerate().map(|(at, sql)| (format!("(sum {at})"), sql.to_owned()));
        let probes = Vec::from_iter(probes);
        aggregates.extend(probes);
    }
    form
}

/// Takes the columns of [`with_probes`], and returns the form to run and its columns, if it has sums.
pub(super) fn exact(form: &Form, probed: &Schema) -> Option<(Form, SchemaRef)> {
    let Form::GroupBy { keys, aggregates } = form else { return None };
    let (own, probes) = probed.fields().split_at_checked(keys.len() + aggregates.len())?;
    let mut types = probes.iter().map(|probe| probe.data_type());
    let mut aggregates = aggregates.clone();
    for (_, sql) in &mut aggregates {
        let sums = Vec::from_iter(sums_in(sql).zip(&mut types));
        for (sum, kind) in sums.into_iter().rev().filter(|(_, kind)| kind.is_integer()) {
            sql.insert_str(sum.whole.end, &format!(", '{kind}')"));
            sql.insert_str(sum.value.end, ", 'Decimal128(20, 0)')");
            sql.insert_str(sum.value.start, " arrow_cast(");
            sql.insert_str(sum.whole.start, "arrow_cast(");
        }
    }
    let schema = Schema::new_with_metadata(own.to_vec(), probed.metadata().clone());
    (!probes.is_empty()).then(|| (Form::GroupBy { keys: keys.clone(), aggregates }, schema.into()))
}

/// Adds the remedy to the failure of a conversion that [`exact`] may have added.
pub(super) fn explained(cause: String) -> String {
    if !cause.contains("out of range Int64") && !cause.contains("out of range UInt64") {
        return cause;
    }
    format!("{cause}; a sum beyond 64 bits needs decimals, as in `sum(cents::decimal(38, 0))`")
}

/// Leaves out window functions, sums that state an order, and all from the first subquery on.
fn sums_in(sql: &str) -> impl Iterator<Item = Sum> + use<> {
    let code = outside_quotes(sql);
    let mut sums = Vec::new();
    for (start, name) in code.match_indices("sum") {
        if code[..start].split(|it| !is_in_name(it)).any(|word| word == "select") {
            break;
        }
        let is_word = !code[..start].ends_with(is_in_name);
        let Some(mut value) = parentheses(&code, start + name.len()).filter(|_| is_word) else {
            continue;
        };
        let filter = after_word(&code, value.end + 1, "filter");
        let end = filter.and_then(|at| parentheses(&code, at)).map_or(value.end, |it| it.end) + 1;
        let quantifier = ["distinct", "all"].map(|word| after_word(&code, value.start, word));
        value.start = quantifier.into_iter().flatten().next().unwrap_or(value.start);
        let is_nested = sums.last().is_some_and(|last: &Sum| start < last.whole.end);
        let is_window = after_word(&code, end, "over").is_some();
        if !is_nested && !is_window && !has_order_by(&code[value.clone()]) {
            sums.push(Sum { whole: start..end, value });
        }
    }
    sums.into_iter()
}

/// Returns the text in lower case, with `_` for each byte that is quoted or not ASCII.
fn outside_quotes(sql: &str) -> String {
    let mut quote = None;
    let masked = sql.bytes().map(|byte| {
        match quote {
            Some(open) if open == byte => quote = None,
            None if b"'\"`".contains(&byte) => quote = Some(byte),
            None if byte.is_ascii() => {}
            _ => return '_',
        }
        char::from(byte.to_ascii_lowercase())
    });
    masked.collect()
}

/// Returns what is within the parentheses that follow a place.
fn parentheses(code: &str, at: usize) -> Option<Range<usize>> {
    let rest = code[at..].trim_start().strip_prefix('(')?;
    let mut depth = 1;
    let length = rest.bytes().position(|byte| {
        depth += i32::from(byte == b'(') - i32::from(byte == b')');
        depth == 0
    })?;
    let start = code.len() - rest.len();
    Some(start..start + length)
}

/// Returns the end of a word, if that follows a place.
fn after_word(code: &str, at: usize, word: &str) -> Option<usize> {
    let rest = code[at..].trim_start().strip_prefix(word)?;
    (!rest.starts_with(is_in_name)).then(|| code.len() - rest.len())
}

fn is_in_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}
