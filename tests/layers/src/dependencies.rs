//! Checks that the crates below the ports know no protocol.
//!
//! The test reads the manifests. It relies on their style: one dependency on each line, under the name of its package.

use std::collections::{BTreeMap, BTreeSet};

use crate::workspace;

/// The crates that must not need the library of a protocol.
const NEUTRAL: [&str; 4] = ["kubemq-access", "kubemq-gateway", "kubemq-maintenance", "kubemq-replica"];
/// Those libraries. A name also stands for its family, such as `tower-service` and `http-body`.
const PROTOCOL_LIBRARIES: [&str; 8] = ["axum", "h2", "http", "hyper", "kafka-protocol", "reqwest", "tonic", "tower"];

const PORTS: [&str; 3] = ["kubemq-port-amqp", "kubemq-port-kafka", "kubemq-port-kubemq"];
/// The crates that may depend on a port, besides those in `tests`.
const PORT_USERS: [&str; 3] = ["kubemq-admin", "kubemq-bindings", "kubemq-server"];

/// The manifest of each crate, by the name of its package.
type Manifests = BTreeMap<String, String>;

/// Returns the manifests of the crates outside `tests`.
fn manifests() -> Manifests {
    let members = workspace::members().into_iter().filter(|member| !member.starts_with("tests"));
    let texts = members.map(|member| std::fs::read_to_string(workspace::path(&member).join("Cargo.toml")).unwrap());
    texts.map(|text| (text.split("\nname = \"").nth(1).unwrap().split('"').next().unwrap().to_owned(), text)).collect()
}

/// Returns the name and the line of each normal dependency, for any target.
fn dependencies(manifest: &str) -> Vec<(&str, &str)> {
    let mut is_normal = false;
    let mut found = Vec::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            assert!(!line.contains("dependencies."), "write {line} on one line");
            is_normal = line == "[dependencies]" || line.ends_with(".dependencies]");
        } else if is_normal && line.starts_with(char::is_alphanumeric) {
            found.push((line.split(['.', ' ']).next().unwrap(), line));
        }
    }
    found
}

/// Returns the libraries of protocols that `package` or a crate that it uses depends on. Optional dependencies do not
/// count, and the dependencies of other projects' crates are not followed.
fn protocol_libraries(manifests: &Manifests, package: &str) -> BTreeSet<String> {
    let is_protocol =
        |name: &str| PROTOCOL_LIBRARIES.iter().any(|family| format!("{name}-").starts_with(&format!("{family}-")));
    let required = dependencies(&manifests[package]).into_iter().filter(|(_, line)| !line.contains("optional = true"));

    let mut found = BTreeSet::new();
    for (name, _) in required {
        if manifests.contains_key(name) {
            found.extend(protocol_libraries(manifests, name));
        } else if is_protocol(name) {
            found.insert(format!("{package} depends on {name}"));
        }
    }
    found
}

/// Returns the crates that depend on a port, even optionally, although they must not.
fn forbidden_port_users(manifests: &Manifests) -> Vec<&str> {
    let uses_port = |manifest: &str| dependencies(manifest).iter().any(|(name, _)| PORTS.contains(name));
    let users = manifests.iter().filter(|(_, manifest)| uses_port(manifest)).map(|(package, _)| package.as_str());
    users.filter(|package| !PORT_USERS.contains(package)).collect()
}

#[test]
fn neutral_crates_need_no_library_of_a_protocol() {
    let manifests = manifests();
    for package in NEUTRAL {
        assert!(manifests.contains_key(package), "the test did not find {package}");
        let found = protocol_libraries(&manifests, package);
        assert!(found.is_empty(), "{package} must know no protocol, but {found:?}");
    }
}

#[test]
fn only_the_top_crates_depend_on_a_port() {
    let manifests = manifests();
    for port in PORTS {
        assert!(manifests.contains_key(port), "the test did not find {port}");
    }
    assert_eq!(forbidden_port_users(&manifests), [""; 0], "only {PORT_USERS:?} may depend on a port");
}

fn example(manifests: &[(&str, &str)]) -> Manifests {
    manifests.iter().map(|(package, manifest)| ((*package).to_owned(), (*manifest).to_owned())).collect()
}

#[test]
fn a_library_of_a_protocol_is_found_through_other_crates() {
    let manifests = example(&[
        ("top", "[dependencies]\nbelow.workspace = true\nhttpdate = \"1\"\n\n[dev-dependencies]\naxum = \"1\""),
        ("below", "[dependencies]\ntonic = { workspace = true, optional = true }\ntower-service.workspace = true"),
    ]);

    assert_eq!(Vec::from_iter(protocol_libraries(&manifests, "top")), ["below depends on tower-service"]);
}

#[test]
fn a_dependency_on_a_port_is_found() {
    let manifest = "[dependencies]\nkubemq-port-kafka = { workspace = true, optional = true }";
    let manifests = example(&[("kubemq-node", manifest), ("kubemq-server", manifest)]);

    assert_eq!(forbidden_port_users(&manifests), ["kubemq-node"]);
}
