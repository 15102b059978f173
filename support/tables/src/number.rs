//! Numbers as people write them: `1289.5`, `1289,5`, `1,289.5`, `1.289,5`, `1 289,5`, `1'289.5`.

use std::borrow::Cow;

/// What separates the fraction in the numbers of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Decimals {
    /// No number has said so yet.
    #[default]
    Unknown,
    Point,
    Comma,
    /// Only another column has commas, so `1.250` can still mean two things.
    LikelyComma,
    /// Some have a point, some a comma.
    Mixed,
}

const SIGNS: [char; 3] = ['+', '-', '\u{2212}'];
/// With fewer characters than this, digits are a finite number.
const LONG: usize = 300;

/// Why a text is not read as a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoNumber {
    Text,
    /// It can mean either.
    Ambiguous([String; 2]),
}

/// The number as Rust writes it, without `.0` at the end.
pub(crate) fn plain(text: &str, decimals: Decimals) -> Result<Cow<'_, str>, NoNumber> {
    let text = text.trim();
    if is_plain(text, decimals) {
        return Ok(Cow::Borrowed(text));
    }
    let unsigned = text.trim_start_matches(SIGNS);
    let sign = match &text[..text.len() - unsigned.len()] {
        "" | "+" => "",
        "-" | "\u{2212}" => "-",
        _ => return Err(NoNumber::Text),
    };
    let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = halves(digits, decimals)?;
    let whole = ungrouped(whole).ok_or(NoNumber::Text)?;
    if !is_digits(fraction) || whole.len() + fraction.len() == 0 {
        return Err(NoNumber::Text);
    }
    let (moved, fraction, exponent) = moved(fraction, exponent);
    let whole = if whole.is_empty() { "0" } else { &whole };
    let fraction = if exponent.is_empty() { fraction.trim_end_matches('0') } else { fraction };
    let point = if fraction.is_empty() { "" } else { "." };
    let written = [sign, whole, moved, point, fraction, exponent].concat();
    let simple = exponent.is_empty() && written.len() < LONG;
    let finite = simple || written.parse().is_ok_and(f64::is_finite);
    if finite { Ok(Cow::Owned(written)) } else { Err(NoNumber::Text) }
}

/// Whether a number is written that way already, as most are.
fn is_plain(text: &str, decimals: Decimals) -> bool {
    let digits = text.trim_prefix('-');
    let fits = |digits: &str| !digits.is_empty() && digits.len() < LONG / 2 && is_digits(digits);
    match digits.split_once('.') {
        None => fits(digits),
        Some((whole, fraction)) => {
            let points = matches!(decimals, Decimals::Unknown | Decimals::Point);
            points && fits(whole) && fits(fraction) && !fraction.ends_with('0')
        }
    }
}

/// Carries out an exponent that only moves the point over digits that are there: `1.5E+01` is 15. A
/// larger one stays, for it hides digits that a spreadsheet has left out.
fn moved<'a>(fraction: &'a str, exponent: &'a str) -> (&'a str, &'a str, &'a str) {
    let places = exponent.get(1..).and_then(|places| places.parse().ok());
    match places.and_then(|places| fraction.split_at_checked(places)) {
        Some((moved, fraction)) => (moved, fraction, ""),
        None => ("", fraction, exponent),
    }
}

/// What a number says about the other numbers of its column.
pub(crate) fn evidence(text: &str) -> Decimals {
    let digits = text.trim().trim_start_matches(SIGNS);
    let Some(at) = digits.rfind(['.', ',']) else { return Decimals::Unknown };
    let is_number = plain(text, Decimals::Unknown).is_ok();
    match digits.as_bytes()[at] {
        _ if !is_number || is_group(digits, at) || repeats(digits, at) => Decimals::Unknown,
        b',' => Decimals::Comma,
        _ => Decimals::Point,
    }
}

/// The digits before and after the decimal mark.
fn halves(digits: &str, decimals: Decimals) -> Result<(&str, &str), NoNumber> {
    let last = match decimals {
        Decimals::Point => digits.find('.'),
        Decimals::Comma => digits.find(','),
        Decimals::Unknown | Decimals::LikelyComma | Decimals::Mixed => {
            digits.rfind(['.', ',']).filter(|at| !repeats(digits, *at))
        }
    };
    let Some(at) = last else { return Ok((digits, "")) };
    let halves = (&digits[..at], &digits[at + 1..]);
    let doubtful = match decimals {
        Decimals::Unknown => digits.as_bytes()[at] == b',',
        Decimals::LikelyComma => digits.as_bytes()[at] == b'.',
        Decimals::Mixed => true,
        Decimals::Point | Decimals::Comma => false,
    };
    if doubtful && is_group(digits, at) {
        let meanings = ["", "."].map(|mark| [halves.0, mark, halves.1].concat());
        return Err(NoNumber::Ambiguous(meanings));
    }
    Ok(halves)
}

/// Whether the mark at `at` occurs before: then it groups digits.
fn repeats(digits: &str, at: usize) -> bool {
    digits.as_bytes()[..at].contains(&digits.as_bytes()[at])
}

/// Whether the only mark of a number, at `at`, can stand between thousands and hundreds.
fn is_group(digits: &str, at: usize) -> bool {
    let (whole, rest) = (&digits[..at], &digits[at + 1..]);
    (1..=3).contains(&whole.len())
        && is_digits(whole)
        && !whole.starts_with('0')
        && rest.len() == 3
        && is_digits(rest)
}

/// The digits without what groups them by three; `None` if they are grouped in another way.
fn ungrouped(whole: &str) -> Option<Cow<'_, str>> {
    let Some(mark) = whole.chars().find(|c| !c.is_ascii_digit()) else {
        return Some(Cow::Borrowed(whole));
    };
    let groups: Vec<&str> = whole.split(mark).collect();
    let known = ".,' \u{2019}\u{a0}\u{2009}\u{202f}".contains(mark);
    let first = groups[0].len();
    let even = groups[1..].iter().all(|group| group.len() == 3);
    let fits = known && (1..=3).contains(&first) && even && groups.iter().all(|g| is_digits(g));
    fits.then(|| Cow::Owned(groups.concat()))
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_many_countries_are_understood() {
        for (text, number) in [
            ("1289241911.72836", "1289241911.72836"),
            ("1289241911,72836", "1289241911.72836"),
            ("1.289.241.911,72836", "1289241911.72836"),
            ("1,289,241,911.72836", "1289241911.72836"),
            ("1\u{a0}289\u{a0}241,5", "1289241.5"),
            ("1'289'241", "1289241"),
            (" \u{2212}10 ", "-10"),
            ("+4", "4"),
            ("4.0", "4"),
            ("4,00", "4"),
            ("0,125", "0.125"),
            ("1.234", "1.234"),
            (".5", "0.5"),
            ("5.", "5"),
            ("1.28924E+09", "1.28924E+09"),
            ("1.2892419117E+09", "1289241911.7"),
            ("6E+00", "6"),
        ] {
            assert_eq!(plain(text, Decimals::Unknown).as_deref(), Ok(number), "{text}");
        }
    }

    #[test]
    fn a_number_with_two_meanings_is_read_only_if_the_table_decides() {
        let meanings = || ["1234".to_owned(), "1.234".to_owned()];
        for decimals in [Decimals::Unknown, Decimals::Mixed] {
            assert_eq!(plain("1,234", decimals), Err(NoNumber::Ambiguous(meanings())));
        }
        assert_eq!(plain("1,234", Decimals::Point).as_deref(), Ok("1234"));
        assert_eq!(plain("1,234", Decimals::Comma).as_deref(), Ok("1.234"));
        assert_eq!(plain("1.234", Decimals::Comma).as_deref(), Ok("1234"));
        assert_eq!(plain("1.234", Decimals::Mixed), Err(NoNumber::Ambiguous(meanings())));
    }

    #[test]
    fn a_number_against_the_notation_of_its_table_is_refused() {
        assert_eq!(plain("12,5", Decimals::Point), Err(NoNumber::Text));
        assert_eq!(plain("12.5", Decimals::Comma), Err(NoNumber::Text));
    }

    #[test]
    fn other_text_is_no_number() {
        for text in [
            "",
            " ",
            "-",
            ".",
            ",",
            "e5",
            "1e",
            "1e+",
            "--1",
            "NaN",
            "inf",
            "1,23,4",
            "12 34",
            "1 2",
            "5 %",
            "0x10",
            "1_000",
            "1.2.2016",
            "2016-12-24",
            "\u{ff11}",
            "1e4000",
            "1,234.567.890",
        ] {
            assert_eq!(plain(text, Decimals::Unknown), Err(NoNumber::Text), "{text}");
        }
    }

    #[test]
    fn only_clear_fractions_tell_the_notation() {
        for (text, decimals) in [
            ("12,5", Decimals::Comma),
            ("1.234,5", Decimals::Comma),
            ("12.5", Decimals::Point),
            ("1,234", Decimals::Unknown),
            ("1.234", Decimals::Unknown),
            ("1.234.567", Decimals::Unknown),
            ("24.12.2016", Decimals::Unknown),
            ("a,b", Decimals::Unknown),
        ] {
            assert_eq!(evidence(text), decimals, "{text}");
        }
    }
}
