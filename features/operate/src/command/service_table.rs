//! The tables `[[service]]` and `[[model]]` of a cluster's file. Their keys are the flags of `mobula serve`.

use toml::{Table, Value};

use super::declared::Declaration;

/// Keys whose values are collections, and the flags that take one element each.
const PLURALS: [(&str, &str); 3] =
    [("args", "arg"), ("labels", "label"), ("resources", "resource")];

pub(super) fn service(mut table: Table) -> Result<Declaration, String> {
    let Some(Value::String(target)) = table.remove("target") else {
        return Err("a [[service]] needs a `target`, such as \"chat.py:Chat\"".into());
    };
    Declaration::of_service(&joined(&[vec![target], flags(table)?].concat())?)
}

pub(super) fn model(mut table: Table) -> Result<Declaration, String> {
    let Some(Value::String(command)) = table.remove("command") else {
        return Err(
            "a [[model]] needs a `command`, such as \"vllm serve MODEL --port {port}\"".into()
        );
    };
    Declaration::of_model(&format!("{} -- {command}", joined(&flags(table)?)?))
}

fn flags(table: Table) -> Result<Vec<String>, String> {
    let mut flags = Vec::new();
    for (key, value) in table {
        let singular =
            PLURALS.iter().find(|(plural, _)| *plural == key).map_or(key.as_str(), |it| it.1);
        let flag = format!("--{}", singular.replace('_', "-"));
        let values = match value {
            Value::Boolean(is_set) => {
                flags.extend(is_set.then_some(flag));
                continue;
            }
            Value::Array(items) => items.iter().map(text).collect(),
            Value::Table(items) => {
                items.iter().map(|(name, it)| Some(format!("{name}={}", text(it)?))).collect()
            }
            other => text(&other).map(|it| vec![it]),
        };
        let values: Vec<String> =
            values.ok_or_else(|| format!("`{key}` can hold only texts and numbers"))?;
        flags.extend(values.iter().map(|value| format!("{flag}={value}")));
    }
    Ok(flags)
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(is_true) => Some(is_true.to_string()),
        _ => None,
    }
}

fn joined(words: &[String]) -> Result<String, String> {
    shlex::try_join(words.iter().map(String::as_str)).map_err(|error| error.to_string())
}
