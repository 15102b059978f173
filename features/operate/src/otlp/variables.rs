//! The standard variables of OpenTelemetry that its crates leave to the program.

use mobula_node::NodeConfig;
use opentelemetry::KeyValue;
use opentelemetry_sdk::resource::{EnvResourceDetector, ResourceDetector};
use percent_encoding::percent_decode_str;

const PATH: &str = "/v1/traces";

/// Returns a setting of the exporter. The variable for traces has precedence over that for all signals.
pub(super) fn setting(name: &str) -> Option<String> {
    NodeConfig::variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
        .or_else(|| NodeConfig::variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

/// Returns the address for traces. The variables may be meant for other programs, so only what works here counts.
pub(super) fn url() -> Option<String> {
    let variable = |name| NodeConfig::variable(name).map(|value| value.to_lowercase());
    let is_off = variable("OTEL_SDK_DISABLED").is_some_and(|value| value == "true")
        || variable("OTEL_TRACES_EXPORTER").is_some_and(|names| !names.contains("otlp"))
        || setting("PROTOCOL").is_some_and(|protocol| protocol.eq_ignore_ascii_case("grpc"));
    let url = NodeConfig::variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")
        .or_else(|| setting("ENDPOINT").as_deref().map(url_at))?;
    (!is_off && (url.starts_with("http://") || url.starts_with("https://"))).then_some(url)
}

/// Returns the address for traces at a collector.
pub(super) fn url_at(endpoint: &str) -> String {
    format!("{}{PATH}", endpoint.trim_end_matches('/').trim_end_matches(PATH))
}

/// The standard has the values percent-encoded, but the SDK takes them as they are.
pub(super) fn resource_attributes() -> Vec<KeyValue> {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let stated = EnvResourceDetector::new().detect();
    stated.iter().map(|(key, value)| KeyValue::new(key.clone(), decode(&value.as_str()))).collect()
}
