//! Dates of the calendar.

/// The three numbers of a date, and what separates them.
pub(crate) fn parts(date: &str) -> Option<(char, [&str; 3])> {
    let mark = date.chars().find(|c| ['-', '/', '.'].contains(c))?;
    let parts: Vec<&str> = date.split(mark).collect();
    Some((mark, parts.try_into().ok()?))
}

/// `None` for a date that no calendar has.
pub(crate) fn days(year: &str, month: &str, day: &str) -> Option<i64> {
    let number = |text| digits(text, 0..=9_999);
    days_of(number(year).filter(|_| year.len() == 4)?, number(month)?, number(day)?)
}

/// The days from the start of 1970 to a date.
#[inline(always)]
pub(crate) fn days_of(year: i64, month: i64, day: i64) -> Option<i64> {
    const BEFORE_MONTH: [i64; 13] = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334, 365];
    if !(1..=9_999).contains(&year) || !(1..=12).contains(&month) {
        return None;
    }
    // The dates of a column are unpredictable, so nothing branches on the month or on a leap year.
    let leap_days = |years: u32| i64::from(years / 4 - years / 100 + years / 400);
    let start_of = |month: i64| {
        BEFORE_MONTH[month as usize - 1] + leap_days(year as u32 - u32::from(month <= 2))
    };
    let (start, end) = (start_of(month), start_of(month + 1));
    let years = (year - 1_970) * 365 - leap_days(1_969);
    (1..=end - start).contains(&day).then(|| years + start + day - 1)
}

/// One to four digits whose number is in the range.
pub(crate) fn digits(digits: &str, range: std::ops::RangeInclusive<i64>) -> Option<i64> {
    let fits = (1..=4).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|number| fits && range.contains(number))
}
