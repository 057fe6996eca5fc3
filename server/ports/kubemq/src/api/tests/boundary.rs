//! The session must not depend on KubeMQ's protocol, so that another protocol can be added without changing it.

use std::path::Path;
use std::sync::LazyLock;

/// Paths and fields that belong to the protocol.
const PROTOCOL: [&str; 6] = ["::kubemq", "kubemq::", ".kubemq()", "strings::", "tonic", "is_error"];

/// The generated client API, which declares every wire type.
const GENERATED: &str = include_str!("../../../../../../proto/src/generated/client.rs");

/// Wire types whose names are ordinary words. Only their path identifies them.
const ORDINARY: [&str; 5] = ["Empty", "Event", "Request", "Response", "Result"];

/// The other wire types.
static WIRE_TYPES: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let declared = GENERATED.lines().filter_map(|line| {
        let line = line.trim_start();
        line.strip_prefix("pub struct ").or_else(|| line.strip_prefix("pub enum "))?.split([' ', '<']).next()
    });

    declared.filter(|name| !ORDINARY.contains(name)).collect()
});

/// Returns the protocol name that a line of code uses, if any.
fn protocol_name(line: &str) -> Option<&'static str> {
    let code = line.split("//").next().unwrap_or_default();
    let mut words = code.split(|character: char| !character.is_alphanumeric() && character != '_');
    let wire_type = || words.find_map(|word| WIRE_TYPES.iter().copied().find(|name| *name == word));

    PROTOCOL.into_iter().find(|name| code.contains(name)).or_else(wire_type)
}

fn find_in(directory: &Path, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find_in(&path, found);
            continue;
        }
        // The one place that gives the session's errors their texts.
        if path.ends_with("gateway/src/rejection.rs") {
            continue;
        }
        for (index, line) in std::fs::read_to_string(&path).unwrap().lines().enumerate() {
            found.extend(protocol_name(line).map(|name| format!("{}:{}: {name}", path.display(), index + 1)));
        }
    }
}

#[test]
fn the_session_names_no_kubemq_wire_type() {
    let mut found = Vec::new();
    for directory in ["../../gateway/src", "../kafka/src/session"] {
        find_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join(directory), &mut found);
    }
    assert!(found.is_empty(), "use a neutral type, or move the code to this port:\n{}", found.join("\n"));
}

#[test]
fn the_check_recognizes_wire_types_and_error_strings() {
    for line in [
        "use kubemq_proto::kubemq::Event;",
        "use kubemq_proto::{id, kubemq::Request};",
        "use kubemq_proto::strings::Refusal;",
        "fn send(message: QueueMessage) {}",
        "let kind = SubscribeType::Events;",
    ] {
        assert!(protocol_name(line).is_some(), "{line}");
    }
    assert_eq!(protocol_name("use kubemq_broker::Kind; // not a QueueMessage"), None);
}
