//! What a page consists of. The browser and the terminal render the same pages.

use serde::Serialize;

use crate::text;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) sections: Vec<Section>,
    /// The nodes whose data is missing.
    pub(crate) silent: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum Section {
    Verdict { tone: Tone, headline: String, details: Vec<Cell> },
    Charts { title: String, charts: Vec<Chart> },
    Nodes { nodes: Vec<NodeCard> },
    Facts { facts: Vec<(&'static str, Cell)> },
    Flame { bars: Vec<FlameBar> },
    Timeline { start: Cell, length: String, lanes: Vec<Lane> },
    Text { title: String, text: String },
    Table(PageTable),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Tone {
    Muted,
    Good,
    Warning,
    Bad,
}

#[derive(Debug, Serialize)]
pub(crate) struct Chart {
    pub(crate) title: String,
    pub(crate) value: String,
    /// Which time and which nodes the value is of.
    pub(crate) note: &'static str,
    pub(crate) peak: String,
    /// Unix time in seconds, and value.
    pub(crate) points: Vec<(u64, u64)>,
}

/// A function in a flame graph. Its position and width are percentages.
#[derive(Debug, Serialize)]
pub(crate) struct FlameBar {
    /// The value of the parameter `zoom` that enlarges it.
    pub(crate) zoom: usize,
    pub(crate) name: String,
    pub(crate) depth: u8,
    pub(crate) left: f32,
    pub(crate) width: f32,
}

/// A row of a timeline.
#[derive(Debug, Serialize)]
pub(crate) struct Lane {
    pub(crate) name: String,
    pub(crate) bars: Vec<LaneBar>,
}

/// Its position and width are percentages.
#[derive(Debug, Serialize)]
pub(crate) struct LaneBar {
    pub(crate) label: Cell,
    pub(crate) details: String,
    pub(crate) left: f32,
    pub(crate) width: f32,
}

#[derive(Debug, Serialize)]
pub(crate) struct NodeCard {
    pub(crate) name: Cell,
    pub(crate) state: Cell,
    pub(crate) activity: String,
    pub(crate) meters: Vec<Meter>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Meter {
    pub(crate) title: &'static str,
    pub(crate) total: String,
    pub(crate) reserved: Cell,
    pub(crate) used: Option<Cell>,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct PageTable {
    pub(crate) title: String,
    pub(crate) columns: Vec<Cell>,
    pub(crate) rows: Vec<Vec<Cell>>,
    /// Shown in place of a table without rows.
    pub(crate) empty: &'static str,
    pub(crate) links: Vec<Cell>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Cell {
    pub(crate) text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) style: Option<Style>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tone: Option<Tone>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) link: Option<Link>,
    /// The length of a bar, from 0 to 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) percent: Option<u8>,
    /// The depth in a tree.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) depth: Option<usize>,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Style {
    Number,
    Time,
    Badge,
    Message,
    Sorted,
}

/// A page, and the name and value of a parameter. Without a page, the link changes one parameter
/// of the current page.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Link(&'static str, &'static str, String);

impl Page {
    pub(crate) fn new(title: impl Into<String>, sections: impl Into<Vec<Section>>) -> Self {
        Self { title: title.into(), sections: sections.into(), silent: Vec::new() }
    }
}

impl PageTable {
    pub(crate) fn new<const N: usize>(
        title: &str,
        columns: [&str; N],
        rows: impl IntoIterator<Item = [Cell; N]>,
    ) -> Self {
        let rows = rows.into_iter().map(Vec::from).collect();
        Self {
            title: title.into(),
            columns: columns.map(Cell::new).into(),
            rows,
            ..Self::default()
        }
    }

    pub(crate) fn link(mut self, link: Cell) -> Self {
        self.links.push(link);
        self
    }

    /// Keeps the rows of one page, counted from 0, and links to its neighbours.
    pub(crate) fn page(mut self, page: usize, rows: usize) -> Self {
        self.rows.drain(..page.saturating_mul(rows).min(self.rows.len()));
        if page > 0 {
            self.links.push(Cell::new("Previous").link("", "page", page - 1));
        }
        if self.rows.len() > rows {
            self.links.push(Cell::new("Next").link("", "page", page + 1));
        }
        self.rows.truncate(rows);
        self
    }

    /// Finishes the table with the text that is shown if it has no rows.
    pub(crate) fn or(self, empty: &'static str) -> Section {
        Section::Table(Self { empty, ..self })
    }
}

impl Cell {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    pub(crate) fn number(text: impl Into<String>) -> Self {
        Self::new(text).style(Style::Number)
    }

    pub(crate) fn count(count: u64) -> Self {
        Self { tone: (count == 0).then_some(Tone::Muted), ..Self::number(text::count(count)) }
    }

    pub(crate) fn time(unix_us: u64) -> Self {
        Self::new(text::date(unix_us)).style(Style::Time)
    }

    pub(crate) fn message(text: impl Into<String>) -> Self {
        Self::new(text).style(Style::Message)
    }

    pub(crate) fn badge(text: &str, tone: Tone) -> Self {
        Self::new(text).style(Style::Badge).tone(tone)
    }

    pub(crate) fn node(name: String) -> Self {
        Self::new(&name).link("node", "node", name)
    }

    pub(crate) fn actor(name: impl Into<String>, id: impl ToString) -> Self {
        Self::new(name).link("actor", "actor", id)
    }

    pub(crate) fn entry(text: impl Into<String>, name: &str) -> Self {
        Self::new(text).link("entry", "name", name)
    }

    pub(crate) fn style(self, style: Style) -> Self {
        Self { style: Some(style), ..self }
    }

    pub(crate) fn tone(self, tone: Tone) -> Self {
        Self { tone: Some(tone), ..self }
    }

    pub(crate) fn link(self, page: &'static str, name: &'static str, value: impl ToString) -> Self {
        Self { link: Some(Link(page, name, value.to_string())), ..self }
    }

    pub(crate) fn link_page(self, page: &'static str) -> Self {
        self.link(page, "", "")
    }

    pub(crate) fn links_to(&self, page: &str) -> bool {
        self.link.as_ref().is_some_and(|link| link.0 == page)
    }

    pub(crate) fn bar(self, part: u64, whole: u64) -> Self {
        let percent = (part as f64 * 100.0 / whole.max(1) as f64).ceil().min(100.0);
        Self { percent: Some(percent as u8), ..self }
    }
}
