//! The same table, saved in many ways, and what is said of one that cannot be read.

use std::io::{self, Read};

use mobula_tables::limits::ROW_BYTES_MAX;
use mobula_tables::{Column, Encoding, Options, Quote, Table, TableError};
use proptest::prelude::*;

const CLEAN: &str = "name,amount,date\nZoë,1250.5,2016-12-24\nBob,3,2016-12-25\n";

fn wanted() -> [Column; 3] {
    [Column::new("name"), Column::new("amount").or("total"), Column::new("date")]
}

/// All rows of a table: text, number, time.
fn rows(bytes: impl AsRef<[u8]>) -> Result<Vec<(String, f64, f64)>, TableError> {
    let mut table = Table::open(bytes.as_ref(), &wanted())?;
    let mut rows = Vec::new();
    while let Some(row) = table.next_row()? {
        let time = row.cell(2).time()?;
        rows.push((row.cell(0).text().to_owned(), row.cell(1).number()?, time.unix_s()));
    }
    Ok(rows)
}

fn refusal(bytes: impl AsRef<[u8]>) -> String {
    rows(bytes).unwrap_err().to_string()
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

// TB-1
#[test]
fn a_table_is_the_same_however_it_was_saved() {
    let clean = rows(CLEAN).unwrap();
    assert_eq!(clean[0], ("Zoë".to_owned(), 1250.5, 1_482_537_600.0));
    let rest = CLEAN.split_once('\n').unwrap().1;
    for text in [
        CLEAN.replace(',', ";"),
        CLEAN.replace(',', "\t"),
        CLEAN.replace(',', "|"),
        CLEAN.replace('\n', "\r\n"),
        CLEAN.replace('\n', "\r"),
        CLEAN.replacen('\n', "\r", 2),
        CLEAN.replace('\n', "\n\n"),
        CLEAN.replace('\n', ",\n"),
        CLEAN.replace("name,amount", " NAME , \"Total\""),
        CLEAN.replace("1250.5", "\"1,250.5\""),
        CLEAN.replace(',', ", "),
        CLEAN.replace(',', ";").replace("1250.5", "1.250,5"),
        CLEAN.replace("2016-12-24", "12/24/2016").replace("2016-12-25", "12/25/2016 00:00"),
        CLEAN.replace("2016-12-24", "24.12.2016").replace("2016-12-25", "1482624000"),
        CLEAN.trim_end().to_owned(),
        format!("\u{feff}{CLEAN}"),
        format!("sep=,\n{CLEAN}"),
        format!("Sales of 2016,,\n,,\n{CLEAN},,\n   \n"),
        rest.to_owned(),
        "date,note,name,amount\n2016-12-24,\"a, \"\"b\"\"\",Zoë,1250.5\n2016-12-25,,Bob,3"
            .to_owned(),
    ] {
        assert_eq!(rows(&text).unwrap(), clean, "{text:?}");
    }
}

// TB-1
#[test]
fn all_marked_encodings_have_the_same_text() {
    let clean = rows(CLEAN).unwrap();
    let marked = format!("\u{feff}{CLEAN}");
    for (bytes, encoding) in [
        (CLEAN.as_bytes().to_vec(), Encoding::Utf8),
        (utf16(&marked, u16::to_le_bytes), Encoding::Utf16Le),
        (utf16(&marked, u16::to_be_bytes), Encoding::Utf16Be),
    ] {
        assert_eq!(rows(&bytes).unwrap(), clean, "{encoding}");
        let mut table = Table::open(&bytes[..], &wanted()).unwrap();
        while table.next_row().unwrap().is_some() {}
        assert_eq!(table.layout().encoding, encoding);
    }
}

#[test]
fn a_refusal_names_the_line_the_column_and_what_belongs_there() {
    for (from, to, said) in [
        ("\nBob,3", "\r\n\r\nBob,x", "line 4, column `amount`: expected a number that fits `f64`"),
        (
            "Zoë,1250,2016-12-24\nBob,3",
            "\"Zoë\n\nB.\",1,2016-12-24\nBob,",
            "line 5, column `amount`",
        ),
        ("Bob,3", "Bob,\"1,234\"", "line 3, column `amount`: expected either `1234` or `1.234`"),
        ("2016-12-25", "03/04/2016", "line 3, column `date`: expected either `2016-03-04` or"),
        ("Bob", "Bob,jr.", "line 3: expected 3 cells, as in the first row; put a cell in quotes"),
        ("Bob,3,", "Bob,", "line 3: expected 3 cells"),
        ("Bob", "\"Bob", "line 3: expected a closing `\"` for each opening one"),
        ("amount", "price", "line 1: expected also the columns `amount` in the header"),
        ("date\n", "date,Name\n", "line 1: expected only one column `name`; rename the others"),
        ("name", "A,1,2016-12-23\nname", "line 1: expected nothing but a title above the header"),
        ("name,amount,date\n", "a,b,c\n", "line 1: expected the header `name,amount,date`"),
    ] {
        let text = CLEAN.replacen("1250.5", "1250", 1).replacen(from, to, 1);
        assert!(refusal(&text).starts_with(said), "{text:?}: {}", refusal(&text));
    }
}

#[test]
fn what_is_no_text_is_refused_with_a_way_to_make_a_table_of_it() {
    let said = refusal(b"PK\x03\x04\x14\x00");
    assert!(said.contains("found a workbook") && said.contains("save the table as CSV"), "{said}");
    assert!(refusal("").contains("found no text at all"), "{}", refusal(""));
}

// TB-1
#[test]
fn damaged_text_is_refused_and_never_replaced() {
    let mixed = [CLEAN.as_bytes(), b"Zo\xeb,1,2016-12-26\n"].concat();
    assert!(refusal(&mixed).starts_with("line 4: expected UTF-8"), "{}", refusal(&mixed));
    let mut cut = utf16(&format!("\u{feff}{CLEAN}"), u16::to_le_bytes);
    cut.pop();
    assert!(refusal(&cut).contains("expected UTF-16"), "{}", refusal(&cut));
}

// TB-2
#[test]
fn the_start_of_a_table_shows_what_its_commas_and_dates_mean() {
    let text = "name;amount;date\nA;2,5;12/24/2016\nB;1,250;01/02/2017\n";
    let rows = rows(text).unwrap();
    assert_eq!((rows[1].1, rows[1].2), (1.25, 1_483_315_200.0));
    let layout = Table::open(text.as_bytes(), &wanted()).unwrap().layout().to_string();
    assert!(layout.ends_with("decimal commas, dates with the month first"), "{layout}");
}

#[test]
fn a_single_column_may_have_decimal_commas() {
    let mut table = Table::open(&b"amount\n12,5\n13,5\n"[..], &[Column::new("amount")]).unwrap();
    assert_eq!(table.next_row().unwrap().unwrap().cell(0).number::<f64>().unwrap(), 12.5);
}

#[test]
fn a_table_of_unknown_columns_has_those_of_its_header_or_numbers() {
    let columns =
        |text: &'static str| Table::open(text.as_bytes(), &[]).unwrap().layout().columns.join("|");
    assert_eq!(columns("Stock,,\nitem,count,\nnut,5,\n"), "item|count");
    assert_eq!(columns("5;6\n7;8\n"), "column 1|column 2");
    assert_eq!(columns("word\nnut\nbolt, large\n"), "word");
    let said = Table::open(&b"a,b\nx,y,z\nu,v,w\n"[..], &[]).unwrap_err().to_string();
    assert!(said.starts_with("line 1: expected a header with as many names"), "{said}");
}

// TB-3
#[test]
fn a_quotation_without_an_end_is_not_read_into_memory() {
    let rest = io::repeat(b'x').take(2 * ROW_BYTES_MAX as u64);
    let text = format!("{CLEAN}\"");
    let mut table = Table::open(text.as_bytes().chain(rest), &wanted()).unwrap();
    assert!(table.next_row().unwrap().is_some() && table.next_row().unwrap().is_some());
    let said = table.next_row().unwrap_err().to_string();
    assert!(said.starts_with("line 4: expected a closing"), "{said}");
    assert!(table.next_row().is_err(), "the rest is not taken for the end");
}

/// Text that has no spaces around it, which are not kept.
fn cell() -> impl Strategy<Value = String> {
    "[a-zé0-9.,;|\t\"'\n -]{0,9}".prop_map(|text| text.trim().to_owned())
}

fn written(rows: &[[String; 3]], separator: &str, line_end: &str) -> String {
    let quoted = |cell: &String| format!("\"{}\"", cell.replace('"', "\"\""));
    let line = |row: &[String; 3]| row.each_ref().map(quoted).join(separator) + line_end;
    ["name", "amount", "date"].join(separator)
        + line_end
        + &rows.iter().map(line).collect::<String>()
}

proptest! {
    // TB-1
    #[test]
    fn every_cell_of_every_row_comes_back(
        rows in proptest::collection::vec([cell(), cell(), cell()], 0..20),
        separator in prop_oneof![Just(","), Just(";"), Just("\t"), Just("|")],
        line_end in prop_oneof![Just("\n"), Just("\r\n"), Just("\r")],
    ) {
        let text = written(&rows, separator, line_end);
        let mut options = Options::default();
        options.quote = Quote::Stated(b'"');
        let mut table = Table::with_options(text.as_bytes(), &wanted(), &options).unwrap();
        let mut found = Vec::new();
        while let Some(row) = table.next_row().unwrap() {
            found.push([0, 1, 2].map(|at| row.cell(at).text().to_owned()));
        }
        let filled = rows.into_iter().filter(|row| row.iter().any(|cell| !cell.is_empty()));
        prop_assert_eq!(found, filled.collect::<Vec<_>>());
    }

    // TB-4
    #[test]
    fn no_bytes_cause_a_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
        text in "[0-9a-fTZ.,:;/+\"\r\n -]{0,60}",
    ) {
        for bytes in [&bytes[..], text.as_bytes()] {
            let _ = rows(bytes);
            let _ = rows([b"name,amount,date\n", bytes].concat());
            let _ = rows([b"name;amount;date\na;1;", bytes].concat());
            let _ = Table::open(bytes, &[]).map(|mut table| while let Ok(Some(_)) = table.next_row() {});
        }
    }
}
