//! Where the header of a table is when no columns are wanted.

use mobula_tables::{Table, TableError};

/// The names and the rows, with `|` between their cells.
fn read(text: &str) -> Result<Vec<String>, TableError> {
    let mut table = Table::open(text.as_bytes(), &[])?;
    let mut rows = vec![table.layout().columns.join("|")];
    while let Some(row) = table.next_row()? {
        rows.push(row.cells().map(|cell| cell.text()).collect::<Vec<_>>().join("|"));
    }
    Ok(rows)
}

// TB-1
#[test]
fn rows_above_an_evident_header_are_skipped() {
    for preamble in [
        "Account:;12345\nPeriod:;2024\n\n",
        "Account:;12345;\nPeriod:;2024;\n;;\n",
        "Statement\nAccount:;12345\n",
        "Sales;2024;\n",
        "Report; May; final\n\n",
    ] {
        let rows = read(&format!("{preamble}name;qty;price\nx;1;2\ny;3;4\n")).unwrap();
        assert_eq!(rows, ["name|qty|price", "x|1|2", "y|3|4"], "{preamble}");
    }
    assert_eq!(read("Owner:,me\n\na,b,c\nd,e,f\n").unwrap(), ["a|b|c", "d|e|f"]);
}

// TB-1
#[test]
fn a_first_row_with_words_is_not_taken_for_a_second_header() {
    for text in [
        "name,price\nx,unknown\ny,1\nz,2\n",
        "name,price\n\nx,unknown\n\ny,1\n\nz,2\n",
        "name,price\n\nx,n/a\ny,1\nz,2\n",
        "name,price\n\nx,low\ny,high\nz,low\n",
    ] {
        let rows = read(text).unwrap();
        assert_eq!((rows[0].as_str(), rows.len()), ("name|price", 4), "{text}");
    }
}

// TB-1
#[test]
fn a_last_column_needs_no_name() {
    let rows = read("name;qty;\nx;1;\ny;2;note\nz;3;\n").unwrap();
    assert_eq!(rows, ["name|qty|column 3", "x|1|", "y|2|note", "z|3|"]);
    assert_eq!(read("name;qty;\nx;1;\n").unwrap(), ["name|qty", "x|1"]);
    assert!(read("name;qty;\nx;1\ny;2;3\nz;3\nw;4\n").is_err());
}

// TB-1
#[test]
fn one_column_keeps_its_decimal_commas() {
    assert_eq!(read("price\n1,5\n2\n-3,75\n").unwrap(), ["price", "1,5", "2", "-3,75"]);
    assert_eq!(read("Points\n\n1,5\n2,7\n").unwrap(), ["column 1|column 2", "1|5", "2|7"]);
}

// TB-2
#[test]
fn what_may_be_one_column_of_sentences_or_a_title_is_refused() {
    let refusal = read("text\ngood, but slow\nbad, very bad\n").unwrap_err().to_string();
    assert!(refusal.starts_with("line 2: expected quotes around text with commas"), "{refusal}");
    assert_eq!(read("Cities\n\nname, land\nRome, Italy\n").unwrap(), ["name|land", "Rome|Italy"]);
    assert_eq!(read("Cities\nname, size\nRome, 3\n").unwrap(), ["name|size", "Rome|3"]);
}

// TB-1
#[test]
fn an_outline_with_few_cells_in_each_row_keeps_its_header() {
    let rows = read("Survey,,,\n,,,\nGroup,Team,Role,\n,,,\nA,,,Sales\n,A1,,North\n,,A1x,Agent\n")
        .unwrap();
    assert_eq!(rows[..2], ["Group|Team|Role|column 4", "A|||Sales"]);
}

// TB-1
#[test]
fn names_that_look_like_numbers_are_found_by_their_quotes_or_their_form() {
    assert_eq!(read("\"+0\",\"0%\"\n+1,5%\n+2,7%\n").unwrap()[0], "+0|0%");
    assert_eq!(read("#.#;#,##0;0.00\n1.5;7;2.25\n2.5;8;3.25\n").unwrap()[0], "#.#|#,##0|0.00");
    for data in ["\"7\",\"5\"\n\"1\",\"5\"\n\"2\",\"7\"\n", "\"1,5\",\"2,5\"\n1,5\n2,7\n"] {
        assert_eq!(read(data).unwrap()[0], "column 1|column 2");
    }
}

// TB-1
#[test]
fn zero_names_a_column_of_measurements_but_begins_a_curve() {
    let column = |step: f64| {
        String::from_iter((1..50).map(|it| format!("{:.9}\n", (f64::from(it) * step).sin())))
    };
    assert_eq!(read(&format!("0\n{}", column(2.0))).unwrap()[0], "0");
    assert_eq!(read(&format!("0\n{}", column(0.2))).unwrap()[..2], ["column 1", "0"]);
}
