//! The standard variables of OpenTelemetry. They may be meant for other programs, so an invalid one is only ignored.

use std::collections::BTreeMap;

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use mobula_node::NodeConfig;

use super::client::url_of;

/// Which spans are exported.
#[derive(Clone, Copy)]
pub(super) struct Sampler {
    pub(super) ratio: f64,
    /// Whether the ratio is only for the traces that begin in this process.
    pub(super) follows_parent: bool,
}

impl Sampler {
    /// Returns `None` if `MOBULA_OTLP_SAMPLE` decides, or the variables name no sampler that works here.
    pub(super) fn standard() -> Option<Self> {
        let is_overridden = NodeConfig::variable("MOBULA_OTLP_SAMPLE").is_some();
        let name =
            NodeConfig::variable("OTEL_TRACES_SAMPLER").filter(|_| !is_overridden)?.to_lowercase();
        let argument =
            NodeConfig::variable("OTEL_TRACES_SAMPLER_ARG").map_or(Ok(1.0), |it| it.parse());
        let ratio = match (name.trim_start_matches("parentbased_"), argument) {
            ("always_on", _) => 1.0,
            ("always_off", _) => 0.0,
            ("traceidratio", Ok(ratio @ 0.0..=1.0)) => ratio,
            _ => {
                tracing::warn!(
                    "OTEL_TRACES_SAMPLER or its argument cannot be used, and is ignored"
                );
                return None;
            }
        };
        Some(Self { ratio, follows_parent: name.starts_with("parentbased_") })
    }
}

/// Returns the headers for a collector. They have credentials, so it gets none if the variables name another one.
pub(super) fn headers(endpoint: &str) -> HeaderMap {
    let variable = |name| {
        let both =
            ["OTEL_EXPORTER_OTLP_TRACES_", "OTEL_EXPORTER_OTLP_"].map(|it| format!("{it}{name}"));
        both.into_iter().find(|it| NodeConfig::variable(it).is_some())
    };
    let Some(name) = variable("HEADERS") else { return HeaderMap::new() };
    let meant_for = variable("ENDPOINT").and_then(|it| NodeConfig::variable(&it));
    let origin = |url: &str| {
        let parts = url_of(url).into_parts();
        (parts.scheme, parts.authority)
    };
    if meant_for.is_some_and(|other| origin(&other) != origin(endpoint)) {
        tracing::warn!(
            "{name} is ignored, since the variables of OpenTelemetry name another collector"
        );
        return HeaderMap::new();
    }
    list(&name, |key, value| {
        Some((HeaderName::try_from(key).ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
    })
}

pub(super) fn resource_attributes() -> BTreeMap<String, String> {
    list("OTEL_RESOURCE_ATTRIBUTES", |key, value| Some((key, value)))
}

/// Reads a variable of the form `KEY=VALUE,KEY=VALUE`.
fn list<T, L: FromIterator<T> + Default>(name: &str, entry: fn(String, String) -> Option<T>) -> L {
    let text = NodeConfig::variable(name).unwrap_or_default();
    let parse = |pair: &str| {
        let (key, value) = pair.split_once('=')?;
        entry(decode(key.trim())?, decode(value.trim())?)
    };
    let pairs = text.split(',').filter(|pair| !pair.trim().is_empty());
    pairs.map(parse).collect::<Option<L>>().unwrap_or_else(|| {
        tracing::warn!(
            "{name} is ignored: write it as KEY=VALUE,KEY=VALUE, with `%2C` for a comma"
        );
        L::default()
    })
}

/// Replaces each `%XX` by its byte.
fn decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (hex, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(hex, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}
