//! Detects environment variables that were not meant for this program, and misspelled ones that were.

use std::collections::BTreeMap;

use kubemq_schema::spelling::{self, MIN_SUGGESTION_SIMILARITY};

use super::keys;
use super::legacy;
use super::load::{CONFIG_VARIABLE, DEFAULT_BIND_VARIABLE};

/// The prefix of variables that can only be meant for this program.
pub(super) const PREFIX: &str = "KUBEMQ_";

/// The prefixes of the variables for security settings. Other programs use them too.
const SECURITY_PREFIXES: [&str; 3] = ["AUTHENTICATION_", "AUTHORIZATION_", "SECURITY_"];
/// The min similarity of the rest of such a name to the rest of one of ours, for it to count as a misspelling.
const MIN_SECURITY_SIMILARITY: f64 = 0.6;

type Environment = BTreeMap<String, String>;

/// Removes the service link variables that Kubernetes injects for each service in the namespace. For a service called
/// `grpc` these are `GRPC_PORT=tcp://10.0.0.7:80`, `GRPC_SERVICE_HOST`, `GRPC_PORT_80_TCP_ADDR` and more. Adds a
/// warning for each one that has the name of a setting.
pub(super) fn without_service_links(environment: &Environment, warnings: &mut Vec<String>) -> Environment {
    let (links, own): (Environment, Environment) =
        environment.clone().into_iter().partition(|(name, _)| is_service_link(name, environment));
    for (name, text) in links.iter().filter(|(name, _)| names().any(|known| known == *name)) {
        warnings.push(format!("`{name}` in the environment is ignored: {text} is the address of a Kubernetes service"));
    }
    own
}

fn is_service_link(name: &str, environment: &Environment) -> bool {
    let is_address = |name: &str| {
        let text = environment.get(name).and_then(|text| text.split_once("://"));
        text.is_some_and(|(protocol, _)| ["tcp", "udp", "sctp"].contains(&protocol))
    };
    let is_given = |name: String| environment.contains_key(&name);
    // A pod that overrides the port variable still has the service's other variables.
    let is_service = |service: &str| {
        is_address(&format!("{service}_PORT"))
            || is_given(format!("{service}_SERVICE_HOST")) && is_given(format!("{service}_SERVICE_PORT"))
    };
    let is_link_suffix =
        |end: &str| ["_PORT_", "_SERVICE_HOST", "_SERVICE_PORT"].iter().any(|part| end.starts_with(part));
    let mut services =
        name.match_indices('_').filter(|(at, _)| is_link_suffix(&name[*at..])).map(|(at, _)| &name[..at]);
    name.ends_with("_PORT") && is_address(name) || services.any(is_service)
}

/// Returns each unknown variable that was probably meant for this program, with advice. Such a variable has our prefix,
/// or is close to one of our switches or security settings.
pub(super) fn misspelled(environment: &Environment) -> Vec<(&str, String)> {
    let is_ours = |name: &&String| name.starts_with(PREFIX) || is_near_switch(name) || is_near_security_setting(name);
    let unknown = environment.keys().filter(is_ours).filter(|name| !names().any(|known| known == *name));

    unknown.map(|name| (name.as_str(), advice(name))).collect()
}

/// Returns whether the name ends in `_ENABLED` where ours has `_ENABLE`.
fn is_near_switch(name: &str) -> bool {
    name.strip_suffix('D').is_some_and(|name| name.ends_with("_ENABLE") && names().any(|known| known == name))
}

fn is_near_security_setting(name: &str) -> bool {
    SECURITY_PREFIXES.iter().any(|prefix| {
        let Some(rest) = name.strip_prefix(prefix) else { return false };
        let mut known = names().filter_map(|known| known.strip_prefix(prefix));
        known.any(|known| spelling::similarity(rest, known) >= MIN_SECURITY_SIMILARITY)
    })
}

/// Suggests the closest known variable.
fn advice(name: &str) -> String {
    let bare = |name: &str| name.strip_prefix(PREFIX).unwrap_or(name).to_owned();
    let scored = names().map(|known| (spelling::similarity(&bare(name), &bare(known)), known));
    let near = scored.filter(|(similarity, _)| *similarity >= MIN_SUGGESTION_SIMILARITY);

    match near.max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((_, near)) => format!("did you mean `{near}`?"),
        None => "`kubemq config reference` lists the supported variables".to_owned(),
    }
}

/// Returns the variables that are set and that a server reads, but whose names other programs may use too.
pub(super) fn shared_names(environment: &Environment) -> Vec<&'static str> {
    let read = keys::all().flat_map(|key| key.env.iter().copied()).chain([CONFIG_VARIABLE]);
    read.filter(|name| !name.starts_with(PREFIX) && environment.contains_key(*name)).collect()
}

/// Returns the names of all known variables.
fn names() -> impl Iterator<Item = &'static str> {
    let keys = keys::all().flat_map(|key| key.env.iter().copied());
    let others = [CONFIG_VARIABLE, DEFAULT_BIND_VARIABLE].into_iter().chain(kubemq_cli::client::VARIABLES);
    keys.chain(legacy::ENVIRONMENT.iter().copied()).chain(others)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(text: &str) -> Environment {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, text)| (name.to_owned(), text.to_owned())).collect()
    }

    #[test]
    fn kubernetes_service_links_are_not_read_as_settings() {
        // All the variables that Kubernetes sets for a service called NAME.
        let links = "NAME_SERVICE_HOST=10.0.0.7 NAME_SERVICE_PORT=80 NAME_SERVICE_PORT_HTTP=80 \
             NAME_PORT=tcp://10.0.0.7:80 NAME_PORT_80_TCP=tcp://10.0.0.7:80 NAME_PORT_80_TCP_PROTO=tcp \
             NAME_PORT_80_TCP_PORT=80 NAME_PORT_80_TCP_ADDR=10.0.0.7";
        // Any current or future variable may start with a service's name, or be equal to one.
        let names = names().flat_map(|name| [name.to_owned(), name.trim_end_matches("_PORT").to_owned()]);
        for service in names.chain(["KUBEMQ".to_owned(), "KUBEMQ_CLUSTER_GRPC".to_owned()]) {
            let given = environment(&links.replace("NAME", &service));
            let mut warnings = Vec::new();
            assert_eq!(without_service_links(&given, &mut warnings), Environment::new(), "{service}");
            let named: Vec<_> = given.keys().filter(|given| super::names().any(|name| name == *given)).collect();
            assert_eq!(warnings.len(), named.len(), "{service}: {warnings:?}");
        }
        let mut warnings = Vec::new();
        let given =
            environment(&format!("{} API_PORT=8081", links.replace("NAME", "API").replace("API_PORT=", "X_PORT=")));
        assert_eq!(without_service_links(&given, &mut warnings), environment("API_PORT=8081"), "set by the pod itself");
        assert!(warnings.is_empty(), "{warnings:?}");
        let own = environment("GRPC_PORT=5 REST_PORT=x://y KUBEMQ_HOST=a HOME=/ DATABASE_SERVICE_HOST=b");
        assert_eq!(without_service_links(&own, &mut warnings), own);
    }

    #[test]
    fn misspelled_variables_get_a_suggestion() {
        let rows = [
            ("KUBEMQ_DURABILTY=interval", "did you mean `KUBEMQ_DURABILITY`?"),
            ("REST_ENABLED=false", "did you mean `REST_ENABLE`?"),
            ("KUBEMQ_STORE_MAX_RETENTION=5", "did you mean `STORE_MAX_RETENTION`?"),
            ("KUBEMQ_AUTHENTICATION_ENABLE=1", "did you mean `AUTHENTICATION_ENABLE`?"),
            ("SECURITY_CA_FILE=ca.pem", "did you mean `SECURITY_CA_FILENAME`?"),
            ("KUBEMQ_ZEBRA=1", "`kubemq config reference` lists the supported variables"),
        ];
        for (given, expected) in rows {
            assert_eq!(misspelled(&environment(given))[0].1, expected, "{given}");
        }
        assert_eq!(misspelled(&environment("SECURITY_PROTOCOL=a AUTHORIZATION_HEADER=b AUTHENTICATION_TOKEN=c")), []);
        assert!(misspelled(&environment("KUBEMQ_DATA=/d KUBEMQ_PORTS=1 DURABILTY=x")).len() == 1);
    }
}
