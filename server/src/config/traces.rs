//! The settings for exporting traces.

use axum::http::Uri;
use kubemq_telemetry::{Protocol, TraceOptions};

use super::checked::Checked;
use super::keys;
use super::urls::with_scheme;

/// The registered port of OTLP over gRPC.
const GRPC_PORT: u16 = 4317;

/// Returns where to export traces, or `None` if tracing is off.
pub(super) fn options(checked: &Checked) -> Option<TraceOptions> {
    let endpoint = checked.text(&keys::TRACES_ENDPOINT);
    if endpoint.is_empty() || !checked.is_on(&keys::TRACES_ENABLE) {
        return None;
    }
    let endpoint = with_scheme(&endpoint, checked.is_on(&keys::TRACES_INSECURE));
    let protocol = match checked.text(&keys::TRACES_PROTOCOL).as_str() {
        "grpc" => Protocol::Grpc,
        "auto" if endpoint.parse::<Uri>().is_ok_and(|uri| uri.port_u16() == Some(GRPC_PORT)) => Protocol::Grpc,
        _ => Protocol::Http,
    };
    Some(TraceOptions { endpoint, protocol, service_name: checked.text(&keys::TRACES_SERVICE_NAME) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Sources};

    fn load(variables: &str) -> Result<Option<(String, Protocol)>, String> {
        let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
        let environment = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let config = Config::load(&Sources { environment, ..Sources::default() }).map_err(|error| error.to_string())?;
        Ok(config.traces.map(|traces| (traces.endpoint, traces.protocol)))
    }

    #[test]
    fn an_endpoint_turns_tracing_on_and_its_port_selects_the_protocol() {
        let on = |endpoint: &str, protocol| Some((endpoint.to_owned(), protocol));
        let rows = [
            ("", None),
            ("OTEL_EXPORTER_OTLP_ENDPOINT=http://c:4317", on("http://c:4317", Protocol::Grpc)),
            ("OTEL_EXPORTER_OTLP_ENDPOINT=HTTPS://c/otlp", on("https://c/otlp", Protocol::Http)),
            ("OTEL_EXPORTER_OTLP_ENDPOINT=c:1 OTEL_EXPORTER_OTLP_PROTOCOL=grpc", on("https://c:1", Protocol::Grpc)),
            (
                "TELEMETRY_EXPORTER_ENDPOINT=c:4318 TELEMETRY_EXPORTER_INSECURE=true",
                on("http://c:4318", Protocol::Http),
            ),
            (
                "TELEMETRY_EXPORTER_ENDPOINT=c:4317 TELEMETRY_EXPORTER_PROTOCOL=http",
                on("https://c:4317", Protocol::Http),
            ),
            ("OTEL_EXPORTER_OTLP_ENDPOINT=http://c:4317 TELEMETRY_ENABLE=false", None),
        ];
        for (variables, expected) in rows {
            assert_eq!(load(variables), Ok(expected), "{variables}");
        }
    }

    #[test]
    fn an_invalid_endpoint_is_rejected_without_showing_its_secrets() {
        for endpoint in ["ftp://c", "http://", "http://me:hush@c", "http://c?key=hush"] {
            let error = load(&format!("OTEL_EXPORTER_OTLP_ENDPOINT={endpoint}")).unwrap_err();
            assert!(error.contains("telemetry.exporter.endpoint") && !error.contains("hush"), "{error}");
        }
    }
}
