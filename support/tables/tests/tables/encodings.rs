//! Text is UTF-8 unless its encoding is marked or stated, or its work was begun with the guess.

use mobula_tables::limits::HEAD_BYTES_MAX;
use mobula_tables::{Options, Segments};

use crate::doubts::{assert_names, read};

fn unstated(text: impl AsRef<[u8]>) -> String {
    read(text, |_| ())
}

fn stated(text: impl AsRef<[u8]>, name: &str) -> String {
    read(text, |options| options.encoding = Some(name.parse().unwrap()))
}

fn guess(text: impl AsRef<[u8]>) -> String {
    read(text, |options| options.guesses_encoding = true)
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

// TB-2
#[test]
fn other_bytes_than_utf_8_end_the_table_at_their_line() {
    for plain_lines in [0, 20_000, 200_000] {
        let text =
            [&b"name\r\n"[..], &b"plain text\r\n".repeat(plain_lines), b"caf\xe9\r\n"].concat();
        let expected = format!(
            "line {}: expected UTF-8; save the file as that, or set `encoding` to a name such as `cp1252`, found the byte 0xe9",
            plain_lines + 2
        );
        assert_eq!(unstated(&text), expected);
        assert!(stated(&text, "cp1252").ends_with(" / café"));
    }
    assert!(unstated(b"name\ncaf\xc3").starts_with("line 2: expected UTF-8"));
    assert!(unstated(b"BZh91AY&SY\x01").contains("bzip2"));
}

// TB-2
#[test]
fn other_bytes_in_plain_lines_are_bad_lines_only_if_utf_8_is_stated() {
    let lines = |options: &Options| {
        let mut segments = Segments::of_lines(&b"tea\ncaf\xe9\nmilk"[..], 100, options).unwrap();
        segments.next_segment().unwrap().unwrap().into_lines()
    };
    let mut options = Options::default();
    assert_eq!(lines(&options).unwrap_err().line(), Some(2));
    options.encoding = "utf-8".parse().ok();
    let lines = lines(&options).unwrap();
    let read: Vec<_> = lines.range(0..3).map(Result::ok).collect();
    assert_eq!(read, [Some((1, "tea")), None, Some((3, "milk"))]);
}

// TB-1
#[test]
fn a_character_may_lie_across_the_end_of_the_head() {
    for name in ["name", "names", "namely"] {
        let rows = HEAD_BYTES_MAX / 10;
        let text = format!("{name}\n{}", "€€€€€€\n".repeat(rows));
        assert!(unstated(text) == format!("{name}{}", " / €€€€€€".repeat(rows)));
    }
}

// TB-2
#[test]
fn utf_16_needs_its_mark_or_its_name() {
    let orders = [("utf-16le", u16::to_le_bytes as fn(_) -> _), ("utf-16be", u16::to_be_bytes)];
    for (name, order) in orders {
        // Both are valid UTF-8 in either order.
        for (text, rows) in [("name\nBob\n", "name / Bob"), ("имя\nБоб\n", "имя / Боб")]
        {
            assert_names(&unstated(utf16(text, order)), "encoding");
            assert_eq!(stated(utf16(text, order), name), rows);
            assert_eq!(stated(utf16(&format!("\u{feff}{text}"), order), "cp1252"), rows);
        }
        assert_eq!(guess(utf16("name\nZoë\n", order)), "name / Zoë");
    }
}

#[test]
fn damage_in_a_converted_encoding_has_its_line() {
    let said = stated(b"name\nOsaka\n\x91\xe5\x8d\xe3\n\x91\n", "shift_jis");
    assert!(said.starts_with("line 4: expected Shift_JIS"), "{said}");
}

#[test]
fn work_that_was_begun_with_the_guess_takes_only_western_text_for_windows_1252() {
    for text in
        ["Müller", "São João", "Cœur brisé à Noël", "£5 – “cheap”", "Ångström, Þórður", "España"]
    {
        let bytes = encoding_rs::WINDOWS_1252.encode(&format!("name\n\"{text}\"\n")).0.into_owned();
        assert_eq!(guess(bytes), format!("name / {text}"));
    }
    for (name, text) in [
        ("shift_jis", "大阪"),
        ("cp1251", "Пловдив"),
        ("gbk", "北京市"),
        ("windows-1250", "Příliš žluťoučký kůň úpěl ďábelské ódy"),
        ("mac_roman", "José don’t"),
    ] {
        let label = name.replace("mac_roman", "macintosh");
        let bytes = encoding_rs::Encoding::for_label(label.as_bytes())
            .unwrap()
            .encode(&format!("name\n{text}\n"))
            .0
            .into_owned();
        assert_names(&guess(&bytes), "encoding");
        assert_eq!(
            read(&bytes, |options| options.encoding = name.parse().ok()),
            format!("name / {text}")
        );
    }
    assert!(guess(b"name\ncaf\xe9\ncaf\xc3\xa9\n").starts_with("line 2: expected UTF-8"));
    assert_eq!(guess(b"name\ncaf\xe9\nNESCAF\xc9\xae\n"), "name / café / NESCAFÉ®");
    let late =
        [&b"name\ncaf\xe9\n"[..], &b"plain text\n".repeat(100_000), "café\n".as_bytes()].concat();
    assert!(guess(late).starts_with("line 100003: expected one encoding"));
}
