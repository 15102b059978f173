//! The SQL that makes bytes, times and integers of the forms that they have in JSON.

/// What text means in a column of bytes, unless it is hexadecimal as in `\x01ff`.
#[derive(Clone, Copy)]
pub(super) enum TextInBytea {
    /// It stands for its own bytes.
    Text,
    /// It is Base64.
    Base64,
}

pub(super) struct ColumnType<'a> {
    /// The type as SQL spells it.
    pub(super) sql: &'a str,
    /// The short name of the type beneath all domains and arrays.
    pub(super) base: &'a str,
    pub(super) is_array: bool,
}

impl ColumnType<'_> {
    /// Returns the type as which a field is read, and the expression that makes the column's value of that.
    pub(super) fn reading(&self, field: &str, bytea: TextInBytea) -> (String, String) {
        let value = match self.is_array {
            true => self.array(field, bytea),
            false => self.single(field, bytea),
        };
        match value {
            Some(value) => ("json".into(), format!("({value})::{}", self.sql)),
            None => (self.sql.into(), field.into()),
        }
    }

    /// Returns `None` if the server's own conversion is right. The session is in UTC.
    fn single(&self, json: &str, bytea: TextInBytea) -> Option<String> {
        let text = format!("({json} #>> '{{}}')");
        Some(match self.base {
            "timestamp" | "timestamptz" | "date" => moment(json, &text),
            "time" => format!("({}) AT TIME ZONE 'UTC'", time_of_day(json, &text)),
            "timetz" => time_of_day(json, &text),
            "interval" => span(json, &text),
            "bytea" => bytes(json, &text, bytea),
            // The sums of windows are floats. A cast from a number would round a real fraction.
            "int2" | "int4" | "int8" => format!(
                "CASE json_typeof({json}) WHEN 'number' THEN regexp_replace({text}, '[.]0$', '')
                ELSE {text} END"
            ),
            _ => return None,
        })
    }

    fn array(&self, json: &str, bytea: TextInBytea) -> Option<String> {
        let element = self.single("element", bytea)?;
        let (native, elements_are_arrays) = match self.base {
            "timestamp" | "timestamptz" | "date" => ("timestamptz", false),
            "bytea" | "interval" => (self.base, true),
            base => (base, false),
        };
        // The server reads its own literals and arrays of several dimensions.
        Some(format!(
            "CASE WHEN json_typeof({json}) = 'array'
                AND ({elements_are_arrays} OR json_typeof({json} -> 0) IS DISTINCT FROM 'array')
            THEN ARRAY(SELECT ({element})::{native} FROM json_array_elements({json})
                WITH ORDINALITY AS elements (element, place) ORDER BY place)
            ELSE (SELECT whole FROM json_to_record(json_build_object('whole', {json}))
                AS (whole {native}[])) END"
        ))
    }
}

/// Takes Unix milliseconds, Rust's `SystemTime`, or text. A cast straight to `timestamp` would drop an offset.
fn moment(json: &str, text: &str) -> String {
    let since_1970 = seconds(json, "'secs_since_epoch'", "'nanos_since_epoch'");
    format!(
        "CASE WHEN json_typeof({json}) = 'number' THEN timestamptz 'epoch' + {}
        ELSE coalesce(timestamptz 'epoch' + {since_1970}, {text}::timestamptz) END",
        millis(text)
    )
}

/// Takes a time of day, or all that [`moment`] takes.
fn time_of_day(json: &str, text: &str) -> String {
    format!(
        "CASE WHEN json_typeof({json}) = 'string' AND {text} !~ '^[0-9]{{4}}-' THEN {text}::timetz
        ELSE ({})::timetz END",
        moment(json, text)
    )
}

/// Takes milliseconds, Rust's `Duration`, chrono's `TimeDelta`, or text. The server refuses the sign with
/// which Python writes a negative one.
fn span(json: &str, text: &str) -> String {
    format!(
        "CASE WHEN json_typeof({json}) = 'number' THEN {}
        WHEN {text} LIKE '-P%' THEN -(substr({text}, 2)::interval)
        ELSE coalesce({}, {}, {text}::interval) END",
        millis(text),
        seconds(json, "'secs'", "'nanos'"),
        seconds(json, "0", "1"),
    )
}

/// Serde writes bytes as an array. A number that is no byte gives invalid digits.
fn bytes(json: &str, text: &str, bytea: TextInBytea) -> String {
    let string = match bytea {
        TextInBytea::Text => format!("{text}::bytea"),
        TextInBytea::Base64 => format!("decode({text}, 'base64')"),
    };
    format!(
        "CASE WHEN json_typeof({json}) = 'array' THEN (
            SELECT decode(coalesce(string_agg(CASE WHEN byte::int BETWEEN 0 AND 255
            THEN lpad(to_hex(byte::int), 2, '0') ELSE '?' END, ''), ''), 'hex')
            FROM json_array_elements_text({json}) AS bytes (byte))
        WHEN left({text}, 2) = chr(92) || 'x' THEN {text}::bytea ELSE {string} END"
    )
}

fn millis(text: &str) -> String {
    format!("{text}::float8 * interval '1 millisecond'")
}

/// The interval of two members of a value, or null if it lacks them.
fn seconds(json: &str, whole: &str, nanos: &str) -> String {
    format!(
        "(({json} ->> {whole})::int8 * interval '1 second'
        + ({json} ->> {nanos})::int8 / 1000 * interval '1 microsecond')"
    )
}
