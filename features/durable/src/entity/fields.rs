//! Finds stored fields that the running code does not know, and would lose in a snapshot.

use std::collections::BTreeSet;

use rmpv::ValueRef;
use serde::Serialize;

use crate::codec::encode_unbounded;

/// The paths of fields, such as `limits.daily`. The elements of a list share its path.
pub(super) type Fields = BTreeSet<String>;

/// Returns the fields of an encoded value.
pub(super) fn of(mut encoded: &[u8]) -> Fields {
    let mut fields = Fields::new();
    if let Ok(value) = rmpv::decode::read_value_ref(&mut encoded) {
        collect(&value, "", &mut fields);
    }
    fields
}

/// Returns the fields of `stored` that are missing from the value that was decoded from it.
pub(super) fn lost(stored: &[u8], decoded: &impl Serialize) -> Fields {
    encode_unbounded(decoded).map_or_default(|again| difference(stored, &again))
}

/// Whether a field or one of its parents has one of these names.
pub(super) fn is_among(path: &str, names: &[&str]) -> bool {
    path.split('.').any(|name| names.contains(&name))
}

fn difference(stored: &[u8], again: &[u8]) -> Fields {
    // Hash maps come back in another order, and the fields of a large one take long to list.
    if stored == again || byte_counts(stored) == byte_counts(again) {
        return Fields::new();
    }
    &of(stored) - &of(again)
}

fn byte_counts(bytes: &[u8]) -> [usize; 256] {
    let mut counts = [0; 256];
    bytes.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    counts
}

fn collect(value: &ValueRef<'_>, path: &str, fields: &mut Fields) {
    match value {
        ValueRef::Array(elements) => elements.iter().for_each(|it| collect(it, path, fields)),
        ValueRef::Map(entries) => {
            for (key, value) in entries {
                let ValueRef::String(name) = key else {
                    collect(value, path, fields);
                    continue;
                };
                let separator = if path.is_empty() { "" } else { "." };
                let path = format!("{path}{separator}{}", name.as_str().unwrap_or_default());
                collect(value, &path, fields);
                fields.insert(path);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;
    use crate::codec::decode;

    #[derive(Serialize, Deserialize)]
    struct Card {
        holds: Vec<Hold>,
        by_shop: HashMap<String, u64>,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Hold {
        Hotel { cents: u64 },
    }

    #[test]
    fn only_what_the_type_lacks_is_lost_however_deep_it_is() {
        let lost_from = |value| {
            let stored = encode_unbounded(&value).unwrap();
            Vec::from_iter(lost(&stored, &decode::<Card>(&stored).unwrap()))
        };
        let shops: HashMap<_, _> = (0..50).map(|shop| (shop.to_string(), shop)).collect();
        assert!(
            lost_from(json!({"by_shop": shops, "holds": [{"type": "Hotel", "cents": 1}]}))
                .is_empty()
        );
        let holds =
            json!([{"type": "Hotel", "cents": 1}, {"type": "Hotel", "cents": 2, "until": 3}]);
        assert_eq!(
            lost_from(json!({"by_shop": {}, "holds": holds, "cents": 4})),
            ["cents", "holds.until"]
        );
    }
}
