//! Finds the places in a text of SQL that `exact.rs` may rewrite.

use std::ops::Range;

pub(super) struct Site {
    pub(super) kind: Kind,
    /// An operator, or a call with its `filter` and its window.
    pub(super) whole: Range<usize>,
    /// The argument of a call.
    pub(super) value: Range<usize>,
    /// Sites with one key change together, since `group by` and `order by` repeat expressions.
    pub(super) key: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Sum,
    Min,
    Max,
    /// `+`, `-` or `*` between two operands.
    Operator,
}

/// Returns the sites in their order. A call comes before the sites within it.
pub(super) fn sites_in(sql: &str) -> Vec<Site> {
    let code = outside_quotes(sql);
    let site_at = |at| operator_at(sql, &code, at).or_else(|| call_at(sql, &code, at));
    (0..code.len()).filter_map(site_at).collect()
}

fn operator_at(sql: &str, code: &str, at: usize) -> Option<Site> {
    let right = code[at..].strip_prefix(['+', '-', '*'])?.trim_start();
    let left = code[..at].trim_end();
    let name_end = left.trim_end_matches(|it| !is_in_name(it)).len();
    let name = left[..name_end].trim_end_matches(is_in_name).len()..name_end;
    let has_operand = left.ends_with(|it| is_in_name(it) || ")]\"`".contains(it))
        && !["select", "distinct"].contains(&&left[name.start..]);
    // A literal has 64 bits already, and the sign in `1e-9` is no operator.
    let has_literal =
        [&left[name.start..], right].map(|it| it.starts_with(|it: char| it.is_ascii_digit()));
    let has_literal = has_literal[1] || (has_literal[0] && name.end == left.len());
    let key = format!("{}{}", sql.get(name).unwrap_or_default(), &code[at..=at]);
    let site = Site { kind: Kind::Operator, whole: at..at + 1, value: at..at, key };
    (has_operand && !has_literal).then_some(site)
}

fn call_at(sql: &str, code: &str, at: usize) -> Option<Site> {
    let names = [("sum", Kind::Sum), ("min", Kind::Min), ("max", Kind::Max)];
    let (name, kind) = names.into_iter().find(|(name, _)| code[at..].starts_with(name))?;
    let is_word = !code[..at].ends_with(is_in_name);
    let mut value = parentheses(code, at + name.len()).filter(|_| is_word)?;
    let filter = after_word(code, value.end + 1, "filter").and_then(|at| parentheses(code, at));
    let mut end = filter.map_or(value.end, |it| it.end) + 1;
    let distinct = after_word(code, value.start, "distinct");
    value.start = distinct.or_else(|| after_word(code, value.start, "all")).unwrap_or(value.start);
    if let Some(over) = after_word(code, end, "over") {
        // A window can sum distinct values only if they have 64 bits.
        if distinct.is_some() || !is_closed(code, over) {
            return None;
        }
        let after_name =
            code[over..].trim_start().trim_start_matches(|it| is_in_name(it) || it == '"');
        end = parentheses(code, over).map_or(code.len() - after_name.len(), |it| it.end + 1);
    }
    // DataFusion would silently ignore a clause that a rewrite leaves behind.
    let clauses = ["filter", "ignore", "respect", "within"];
    let is_whole = clauses.iter().all(|word| after_word(code, end, word).is_none());
    let key = sql[at..end].to_lowercase().split_whitespace().collect();
    is_whole.then_some(Site { kind, whole: at..end, value, key })
}

/// Returns the text in lower case, with `_` for each byte that is quoted or not ASCII, and with spaces for
/// comments. It ends before a string with delimiters of its own, as in `Q'[text]'`.
fn outside_quotes(sql: &str) -> String {
    let (bytes, mut code) = (sql.as_bytes(), String::new());
    while let Some(rest @ [first, ..]) = bytes.get(code.len()..) {
        let until = |end: u8| rest[1..].iter().position(|it| *it == end).unwrap_or(rest.len() - 1);
        let word = &code[code.trim_end_matches(is_in_name).len()..];
        match rest {
            [b'$', ..] if word.is_empty() => code += &"_".repeat(dollar_quoted_length(rest)),
            [b'\'', ..] if word == "e" => code += &"_".repeat(escaped_length(rest)),
            [b'\'', ..] if word == "q" || word == "nq" => break,
            [b'\'' | b'"' | b'`', ..] => {
                let quote = char::from(*first);
                code += &format!("{quote}{}{quote}", "_".repeat(until(*first)));
            }
            [b'-', b'-', ..] => code += &" ".repeat(until(b'\n') + 1),
            [b'/', b'*', ..] => code += &" ".repeat(comment_length(rest)),
            _ if first.is_ascii() => code.push(char::from(first.to_ascii_lowercase())),
            _ => code.push('_'),
        }
    }
    code.truncate(sql.len());
    code
}

/// Measures a string such as `$tag$text$tag$`. Any other dollar sign has the length 1.
fn dollar_quoted_length(text: &[u8]) -> usize {
    let name = text[1..].iter().take_while(|it| is_in_name(char::from(**it))).count();
    let Some(tag) = text.get(..name + 2).filter(|it| it.ends_with(b"$")) else {
        return 1;
    };
    let inner = text[tag.len()..].windows(tag.len()).position(|it| it == tag);
    inner.map_or(text.len(), |length| length + 2 * tag.len())
}

/// Measures the string in `E'it\'s'`, from its first quote.
fn escaped_length(text: &[u8]) -> usize {
    let mut at = 1;
    loop {
        match text.get(at..) {
            Some([b'\\', ..] | [b'\'', b'\'', ..]) => at += 2,
            Some([b'\'', ..] | []) | None => return at + 1,
            Some(_) => at += 1,
        }
    }
}

/// Comments may be nested.
fn comment_length(text: &[u8]) -> usize {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 && at < text.len() {
        let change =
            i32::from(text[at..].starts_with(b"/*")) - i32::from(text[at..].starts_with(b"*/"));
        depth += change;
        at += if change == 0 { 1 } else { 2 };
    }
    at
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

/// Whether the parentheses that follow a place, if any do, are also closed.
fn is_closed(code: &str, at: usize) -> bool {
    !code[at..].trim_start().starts_with('(') || parentheses(code, at).is_some()
}

/// Returns the end of a word, if that follows a place.
fn after_word(code: &str, at: usize, word: &str) -> Option<usize> {
    let rest = code[at..].trim_start().strip_prefix(word)?;
    (!rest.starts_with(is_in_name)).then(|| code.len() - rest.len())
}

fn is_in_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}
