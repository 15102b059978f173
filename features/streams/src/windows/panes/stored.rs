//! The stored form of a `Tumbling` or a `Session`.

use std::collections::VecDeque;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Content, Pane, Panes};
use crate::time::Millis;
use crate::windows::{Origin, survey};

/// In place of the end of the last closed window, this says that the second field is `content`. Formats
/// without the names of fields need that.
const HAS_CONTENT: Option<Millis> = Some(Millis::MIN);

/// A [`Content`] as it is stored, whose horizon includes the seal.
#[derive(Serialize)]
#[serde(rename = "Content")]
struct StoredContent<'a, V> {
    horizon: Option<Millis>,
    panes: &'a [Pane<V>],
    parts: &'a VecDeque<(Millis, Origin, V)>,
    settled: Option<Millis>,
    id: u64,
}

/// Windows that have nothing to revise keep the form `{closed, open: [[start, end, value], ..]}`. Either form
/// may have the further field `missed`, which `steps/actors/unknown.rs` also writes.
impl<V: Serialize> Serialize for Panes<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (Content { panes, parts, settled, id, .. }, horizon) = (&self.content, self.horizon());
        survey::show(|survey| {
            survey.open_ends.extend(self.open().map(|window| window.end));
            survey.last_end = survey.last_end.max(horizon).max(panes.last().map(|pane| pane.end));
        });
        let count = 2 + usize::from(self.missed_until.is_some());
        let mut fields = serializer.serialize_struct("Windows", count)?;
        if *id == 0
            && parts.is_empty()
            && settled.is_none()
            && panes.iter().all(|pane| pane.is_open && pane.results == 0)
        {
            let open: Vec<_> = panes.iter().map(|it| (it.start, it.end, &it.value)).collect();
            fields.serialize_field("closed", &horizon)?;
            fields.serialize_field("open", &open)?;
        } else {
            fields.serialize_field("closed", &HAS_CONTENT)?;
            let content = StoredContent { horizon, panes, parts, settled: *settled, id: *id };
            fields.serialize_field("content", &content)?;
        }
        if self.missed_until.is_some() {
            fields.serialize_field("missed", &self.missed_until)?;
        }
        fields.end()
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Panes<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_struct("Windows", &["closed", "open"], EitherForm(PhantomData))
    }
}

struct EitherForm<V>(PhantomData<V>);

impl<V> EitherForm<V> {
    fn plain(horizon: Option<Millis>, open: Vec<(Millis, Millis, V)>) -> Content<V> {
        let pane = |(start, end, value)| Pane { start, end, value, results: 0, is_open: true };
        let panes = open.into_iter().map(pane).collect();
        Content { horizon, panes, parts: VecDeque::new(), settled: None, id: 0 }
    }

    fn restored<E: Error>(
        content: Option<Content<V>>,
        missed_until: Option<Millis>,
    ) -> Result<Panes<V>, E> {
        let content = content.ok_or_else(|| E::missing_field("open"))?;
        Ok(Panes { content, missed_until, seal: None })
    }
}

impl<'de, V: Deserialize<'de>> Visitor<'de> for EitherForm<V> {
    type Value = Panes<V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the windows of a `Tumbling` or a `Session`")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Panes<V>, A::Error> {
        let (mut closed, mut open, mut content, mut missed) = (None, None, None, None);
        while let Some(name) = fields.next_key::<String>()? {
            match name.as_str() {
                "closed" => closed = fields.next_value()?,
                "open" => open = Some(fields.next_value()?),
                "content" => content = Some(fields.next_value()?),
                "missed" => missed = fields.next_value()?,
                _ => _ = fields.next_value::<IgnoredAny>()?,
            }
        }
        Self::restored(content.or_else(|| Some(Self::plain(closed, open?))), missed)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Panes<V>, A::Error> {
        let content = match list.next_element()?.flatten() {
            HAS_CONTENT => list.next_element()?,
            closed => list.next_element()?.map(|open| Self::plain(closed, open)),
        };
        Self::restored(content, None)
    }
}
