//! What could be misread is read as other programs read it, or the doubt names its option.

use mobula_tables::{Options, Quote, Table};

/// The names and the rows, with `|` between their cells, or the first error.
pub(crate) fn read(text: impl AsRef<[u8]>, state: impl FnOnce(&mut Options)) -> String {
    let mut options = Options::default();
    state(&mut options);
    let rows = Table::with_options(text.as_ref(), &[], &options).and_then(|mut table| {
        let mut rows = vec![table.layout().columns.join("|")];
        while let Some(row) = table.next_row()? {
            let cells = row
                .cells()
                .map(|it| it.number::<f64>().map_or_else(|_| it.raw().into(), |n| n.to_string()));
            rows.push(cells.collect::<Vec<_>>().join("|"));
        }
        Ok(rows.join(" / "))
    });
    rows.unwrap_or_else(|error| error.to_string())
}

fn guess(text: impl AsRef<[u8]>) -> String {
    read(text, |_| ())
}

pub(crate) fn assert_names(said: &str, option: &str) {
    assert!(said.starts_with("line ") && said.contains(&format!("set `{option}`")), "{said}");
}

fn notes(text: &str) -> String {
    Table::open(text.as_bytes(), &[]).unwrap().into_segments().0.guesses().join("\n")
}

// TB-2
#[test]
fn numbers_in_the_first_row_are_names_or_a_doubt_if_anything_speaks_for_it() {
    assert_eq!(guess("region,2022\nnorth,up\n"), "region|2022 / north|up");
    assert_eq!(guess(",0,1\n0,0.5,0.25\n"), "column 1|0|1 / 0|0.5|0.25");
    assert_eq!(guess("name,,\nx,1,2\ny,3,4\n"), "name|column 2|column 3 / x|1|2 / y|3|4");
    for text in [
        "region,2022\nnorth,1.5\n",
        "0,1,2\n7,8,9\n",
        "0,1\n0.1,0.99\n",
        "Report,,\nteam,0,1\nred,5,7\n",
        "a,b,5\nx,1,2\ny,3,4\n",
    ] {
        assert_names(&guess(text), "header");
    }
    assert_eq!(read("0,1\n7,8\n", |it| it.header = Some(true)), "0|1 / 7|8");
    assert_eq!(read("a,b\nc,d\n", |it| it.header = Some(false)), "column 1|column 2 / a|b / c|d");
    assert!(notes("a,1\nb,2\n").contains("taken for data; set `header`"));
    assert!(notes("Sales\n\na,b\n1,2\n").contains("`Sales` is skipped"));
    assert_eq!(notes("a,b\n1,2\n"), "");
}

// TB-2
#[test]
fn separators_inside_of_cells_do_not_change_the_layout() {
    assert_eq!(guess("id,code\n1,\"a;\nb;\nc;\nd;\"\n"), "id|code / 1|a;\nb;\nc;\nd;");
    assert_eq!(guess("tags\na;b\nc;d\ne\n"), "tags / a;b / c;d / e");
    assert_names(&guess("tags\na;b\nc;d\n"), "separator");
    assert_eq!(guess("Tickets\nid;team;text\n"), "id|team|text");
    assert_eq!(
        guess("People\nof May\nname;city\nAda;Rome\nBo;Oslo\n"),
        "name|city / Ada|Rome / Bo|Oslo"
    );
    assert_eq!(read("tags\na;b\n", |it| it.separator = Some(b',')), "tags / a;b");
    assert_eq!(
        read("\"5 inch\nx y\n1 2\n", |it| (it.skip_lines, it.separator) = (1, Some(b' '))),
        "x|y / 1|2"
    );
}

// TB-1
#[test]
fn quotes_swallow_no_rows_and_no_text() {
    let tabs = "id\ttext\n1\t\"hi\n2\tx\n3\tbye\"\n4\tok\n";
    assert_names(&guess(tabs), "quote");
    assert_eq!(read(tabs, |it| it.quote = Quote::None), "id|text / 1|\"hi / 2|x / 3|bye\" / 4|ok");
    assert_names(&guess("id,name\n1,\"Weird Al\" Yankovic\n"), "quote");
    assert_eq!(guess("a,b\r\n5\" pipe,\"x\r\ny\rz\"\r\n"), "a|b / 5\" pipe|x\r\ny\rz");
    assert_eq!(guess("name\nx\n\"\"\n\ny\n"), "name / x /  / y");
    assert_eq!(read("a,b\n'x,''y',z\n", |it| it.quote = Quote::Stated(b'\'')), "a|b / x,'y|z");
}

// TB-2
#[test]
fn one_column_does_not_multiply_another() {
    assert_eq!(guess("sizes,price\n\"38,40\",1.899\n"), "sizes|price / 38.4|1.899");
    assert!(notes("sizes,price\n\"38,40\",1.899\n").contains("`38,40` in `sizes`"));
    assert!(notes("sizes;price\n38,40;1.899\n").contains("`price` stays text"));
    assert_eq!(guess("sum;count\n1.250,50;1.899\n"), "sum|count / 1250.5|1899");
    assert_eq!(
        read("sizes;price\n38,40;1.899\n", |it| it.has_decimal_comma = Some(true)),
        "sizes|price / 38.4|1899"
    );
}
