//! Finds the misspelled keys that would leave a port open.
//!
//! In the sections that KubeMQ also has, an unknown key causes only a warning (see [`super::legacy`]). That is not
//! enough for a key that was meant to close or protect a port.

use kubemq_schema::spelling::similarity;

use super::key::{Key, Value};
use super::keys;

/// The min similarity of each part of a path to the same part of a key.
const MIN_SIMILARITY: f64 = 0.7;

/// The keys in those sections that close or protect a port, each with names that other programs use for the purpose.
static PROTECTIONS: [(&Key, &[&str]); 10] = [
    (&keys::REST_ENABLE, &["rest.disable", "rest.active"]),
    (&keys::GRPC_BIND, &["rest.bindAddress", "rest.bind", "rest.address", "rest.host", "rest.listen"]),
    (&keys::CORS_ORIGINS, &[]),
    (&keys::ENABLE, &["cluster.disable"]),
    (&keys::CLUSTER_BIND, &["cluster.bind"]),
    (&keys::SECRET, &[]),
    (&keys::SECRET_FILE, &[]),
    (&keys::NODE_CERTIFICATE, &["cluster.tls.certificate", "cluster.tls.certFile"]),
    (&keys::NODE_KEY, &["cluster.tls.keyFile"]),
    (&keys::CLUSTER_CA, &["cluster.tls.caFile"]),
];

/// Given an unknown key and its value, returns the protection that it was meant to set, if any.
pub(super) fn unprotected(path: &str, value: &str) -> Option<&'static str> {
    let path = path.to_ascii_lowercase();
    // Commercial versions have the same keys under this prefix.
    let path = path.strip_prefix("connectors.").unwrap_or(&path);
    let is_near = |name: &str| {
        name.split('.').count() == path.split('.').count()
            && name.split('.').zip(path.split('.')).all(|(one, other)| similarity(one, other) >= MIN_SIMILARITY)
    };
    let (key, _) = PROTECTIONS.iter().find(|(key, others)| is_near(key.name) || others.iter().any(|it| is_near(it)))?;
    // `enabled: true` and `disabled: false` ask for the default.
    let asks_for_default = match key.parse(value) {
        Ok(Value::Text(text)) => (text == key.default) != path.contains(".dis"),
        _ => value.is_empty(),
    };
    (!asks_for_default).then_some(key.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_near_misses_that_leave_a_port_open_are_found() {
        let rows = [
            ("rest.enabled", "false", Some("rest.enable")),
            ("connectors.rest.Enabled", "no", Some("rest.enable")),
            ("rest.disabled", "true", Some("rest.enable")),
            ("rest.bindAddress", "127.0.0.1", Some("grpc.bindAddress")),
            ("connectors.grpc.bindAdress", "127.0.0.1", Some("grpc.bindAddress")),
            ("cluster.secrets", "hush", Some("cluster.secret")),
            ("cluster.secret_file", "a", Some("cluster.secretFile")),
            ("rest.enabled", "true", None),
            ("rest.disabled", "false", None),
            ("connectors.grpc.enable", "false", None),
            ("connectors.mqtt.enable", "false", None),
            ("rest.writeTimeout", "60", None),
            ("cluster.isSeed", "true", None),
        ];
        for (path, value, expected) in rows {
            assert_eq!(unprotected(path, value), expected, "{path}: {value}");
        }
    }
}
