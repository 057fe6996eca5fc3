//! Keys for metrics, traces and logging.

use crate::config::key::Kind;
use crate::config::urls;

keys! {
    CLIENT_LABELS {
        name: "metrics.clientLabels",
        aliases: &[],
        env: &["METRICS_CLIENT_LABELS"],
        kind: Kind::Number { min: 0, max: 100_000, unit: "clients" },
        default: "1000",
        doc: "The maximum number of clients that get their own client_id label in /metrics, counted once per channel \
             and direction. The traffic of further clients is summed under _other. With 0, client_id is always empty.",
        since: "0.1",
    }

    METRICS_OPEN {
        name: "metrics.open",
        aliases: &[],
        env: &["METRICS_OPEN"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether /metrics is served in full to everyone: without a token or certificate even when other endpoints \
             require them, and not filtered by the policy.",
        since: "0.3",
    }

    TRACES_ENDPOINT {
        name: "telemetry.exporter.endpoint",
        aliases: &[],
        env: &["TELEMETRY_EXPORTER_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"],
        kind: urls::COLLECTOR,
        default: "",
        doc: "The OpenTelemetry collector that receives traces over OTLP, such as http://localhost:4318. If empty, \
             tracing is off.",
        since: "0.3",
    }

    TRACES_PROTOCOL {
        name: "telemetry.exporter.protocol",
        aliases: &[],
        env: &["TELEMETRY_EXPORTER_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"],
        kind: Kind::Word(&["auto", "grpc", "http", "http/protobuf"]),
        default: "auto",
        doc: "The transport to the collector. auto means grpc for port 4317 and http otherwise. http/protobuf is the \
             same as http.",
        since: "0.3",
    }

    TRACES_INSECURE {
        name: "telemetry.exporter.insecure",
        aliases: &[],
        env: &["TELEMETRY_EXPORTER_INSECURE", "OTEL_EXPORTER_OTLP_INSECURE"],
        kind: Kind::Switch,
        default: "false",
        doc: "Whether a collector that is given as HOST:PORT is reached without TLS. A URL's scheme takes precedence.",
        since: "0.3",
    }

    TRACES_SERVICE_NAME {
        name: "telemetry.serviceName",
        aliases: &[],
        env: &["TELEMETRY_SERVICE_NAME", "OTEL_SERVICE_NAME"],
        kind: Kind::Text,
        default: "kubemq",
        doc: "The service name of the broker's spans.",
        since: "0.3",
    }

    TRACES_ENABLE {
        name: "telemetry.enable",
        aliases: &[],
        env: &["TELEMETRY_ENABLE"],
        kind: Kind::Switch,
        default: "true",
        doc: "With false, tracing stays off even if a collector is set, for example by a variable that every pod gets.",
        since: "0.3",
    }

    LOG_LEVEL {
        name: "log.level",
        aliases: &[],
        env: &["LOG_LEVEL", "KUBEMQ_LOG_LEVEL"],
        kind: crate::config::log_level::KIND,
        default: "info",
        doc: "The minimum level that is logged: trace, debug, info, warn, error or fatal, or a number from 0 to 5 in \
             that order. Tokens are never logged. Message bodies are logged only by a binding whose own log_level is \
             debug.",
        since: "0.1",
    }

    LOG_FORMAT {
        name: "log.format",
        aliases: &[],
        env: &["LOG_FORMAT", "KUBEMQ_LOG_FORMAT"],
        kind: Kind::Word(&["auto", "text", "json"]),
        default: "auto",
        doc: "The log format. auto means text on a terminal and JSON otherwise.",
        since: "0.1",
    }
}
