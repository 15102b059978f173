//! Takes objects of JSON apart and puts them together, without parsing their values.

use std::borrow::Cow;
use std::collections::HashMap;

use mobula_connectors::{BYTES_MARK, Fields, fields};
use parking_lot::RwLock;

use crate::define::text;
use crate::limits::WATCHED_NAMES_MAX;
use crate::python::Json;
use crate::steps::{Doubt, Scope};

/// The names and the values of an object, in their order.
#[derive(Default)]
pub(super) struct Row<'a>(Fields<'a>);

/// How a join or a lookup names the fields of its other side.
pub(super) struct Naming {
    stage: String,
    /// The fields of the key, which a result has only once.
    shared: Vec<String>,
    prefix: Option<String>,
    /// Whether each name has got the ending in its first result on this node.
    endings: RwLock<HashMap<String, bool>>,
}

impl Naming {
    pub(super) fn new(stage: String, shared: &[String], prefix: Option<String>) -> Self {
        Self { stage, shared: shared.to_vec(), prefix, endings: RwLock::default() }
    }

    /// Without a prefix, a name that is taken gets the ending `_right`.
    fn name<'a>(&self, name: &Cow<'a, str>, is_taken: bool, scope: &mut Scope) -> Cow<'a, str> {
        if let Some(prefix) = &self.prefix {
            return format!("{prefix}{name}").into();
        }
        let endings = self.endings.read();
        let (first, has_room) = (endings.get(&**name).copied(), endings.len() < WATCHED_NAMES_MAX);
        drop(endings);
        let note = || *self.endings.write().entry(name.to_string()).or_insert(is_taken);
        if first.or_else(|| has_room.then(note)) == Some(!is_taken) {
            let field = format!("in {}, the field {name:?} of the other side", self.stage);
            scope.doubt(&field, Doubt::ChangingName, 1);
        }
        if is_taken { format!("{name}_right").into() } else { name.clone() }
    }
}

impl<'a> Row<'a> {
    pub(super) fn of(event: &'a Json) -> Result<Self, String> {
        let json = text(&event.text)?;
        let mut all = fields(json).map_err(|_| format!("{json:.50} has no named fields"))?;
        for (_, value) in &mut all {
            // A parser takes the mark before bytes for white space.
            let start = value.as_ptr().addr() - json.as_ptr().addr();
            if json.as_bytes()[start - 1] == BYTES_MARK {
                *value = &json[start - 1..start + value.len()];
            }
        }
        Ok(Self(all))
    }

    pub(super) fn push(&mut self, name: impl Into<Cow<'a, str>>, value: &'a str) {
        self.0.push((name.into(), value));
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| &**name)
    }

    /// Adds null under each of these names that it lacks.
    pub(super) fn completed(mut self, names: &'a [String]) -> Self {
        for name in names {
            if !self.has(name) {
                self.push(&**name, "null");
            }
        }
        self
    }

    /// Returns the event with one more field.
    pub(super) fn with(mut self, name: &'a str, value: &'a str) -> Result<Json, String> {
        if self.has(name) {
            return Err(format!("it has a field {name:?} already: rename that with `map`"));
        }
        self.push(name, value);
        Ok(self.to_json())
    }

    /// Returns an event with these fields and those of another row, except for the shared ones.
    pub(super) fn joined(
        mut self,
        other: &Self,
        naming: &Naming,
        scope: &mut Scope,
    ) -> Result<Json, String> {
        for (name, value) in
            other.0.iter().filter(|(name, _)| !naming.shared.iter().any(|it| it == name))
        {
            let name = naming.name(name, self.has(name), scope);
            if self.has(&name) {
                return Err(format!(
                    "the result would have the field {name:?} twice: give each `join` and `lookup` a `prefix` of its own"
                ));
            }
            self.push(name, value);
        }
        Ok(self.to_json())
    }

    pub(super) fn to_json(&self) -> Json {
        let length = self.0.iter().map(|(name, value)| name.len() + value.len() + 4).sum::<usize>();
        let mut json = Vec::with_capacity(length + 1);
        json.push(b'{');
        for (index, (name, value)) in self.0.iter().enumerate() {
            json.extend((index > 0).then_some(b','));
            serde_json::to_writer(&mut json, name).expect("text is JSON");
            json.push(b':');
            json.extend(value.as_bytes());
        }
        json.push(b'}');
        Json::of(json.into())
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(other, _)| other == name)
    }
}
