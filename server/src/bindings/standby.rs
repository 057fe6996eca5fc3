//! Recognizes an `http` source whose port belongs to the same binding on another node of the same machine.
//!
//! That is the case in `kubemq cluster dev`. One node serves all requests, and the others keep trying to take over.

use std::collections::BTreeMap;

use serde_json::Value;

/// Part of the error for a port that is taken. Nodes exchange their errors only as text.
const PORT_IN_USE: &str = " is in use";

/// Shows such rows as `idle` instead of `waiting`. `peers` has the peer address of each node, by name.
pub(super) fn mark(rows: &mut [Value], peers: &BTreeMap<String, String>) {
    for index in 0..rows.len() {
        let Some(owner) = port_owner(&rows[index], rows, peers) else { continue };
        let reason = format!("the node {owner} on the same machine serves its port");

        rows[index]["state"] = "idle".into();
        rows[index]["error"] = reason.into();
    }
}

fn port_owner<'a>(row: &Value, rows: &'a [Value], peers: &BTreeMap<String, String>) -> Option<&'a str> {
    if !lacks_port(row) {
        return None;
    }

    let host = host_of(row, peers)?;
    let is_owner = |other: &&Value| {
        let is_same_source = other["binding"] == row["binding"] && other["source_config"] == row["source_config"];
        let is_active = matches!(other["state"].as_str(), Some("running" | "failing" | "waiting"));
        is_same_source && is_active && !lacks_port(other) && host_of(other, peers) == Some(host)
    };
    rows.iter().find(is_owner)?["node"].as_str()
}

fn lacks_port(row: &Value) -> bool {
    let error = row["error"].as_str().unwrap_or_default();
    row["source_type"] == "http" && row["state"] == "waiting" && error.contains(PORT_IN_USE)
}

fn host_of<'a>(row: &Value, peers: &'a BTreeMap<String, String>) -> Option<&'a str> {
    let (host, _port) = peers.get(row["node"].as_str()?)?.rsplit_once(':')?;
    Some(host)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use kubemq_listener::bind;
    use serde_json::json;

    use super::*;

    /// Returns the listener's real error, so that the test fails if its wording changes.
    fn port_in_use() -> String {
        let owner = TcpListener::bind("127.0.0.1:0").unwrap();
        bind::listen("the binding", owner.local_addr().unwrap(), "`listen`").unwrap_err().to_string()
    }

    fn row(node: &str, state: &str, listen: &str) -> Value {
        let error = if state == "waiting" { port_in_use() } else { String::new() };
        let config = json!({"listen": listen});
        json!({"node": node, "state": state, "error": error, "source_type": "http", "source_config": config})
    }

    #[tokio::test]
    async fn a_port_that_another_program_has_stays_a_problem() {
        let peers = [("a", "one:1"), ("b", "one:2"), ("c", "two:1")];
        let peers = peers.map(|(name, address)| (name.to_owned(), address.to_owned())).into();

        for (other, expected) in [
            (row("b", "running", ":1"), "idle"),
            (row("b", "waiting", ":1"), "waiting"),
            (row("b", "running", ":2"), "waiting"),
            (row("c", "running", ":1"), "waiting"),
        ] {
            let mut rows = [row("a", "waiting", ":1"), other];
            mark(&mut rows, &peers);
            assert_eq!(rows[0]["state"], expected, "{rows:?}");
        }
    }
}
