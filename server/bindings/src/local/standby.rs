//! Recognizes an `http` source whose port belongs to the same binding on another node of the same machine.
//!
//! That is the case in `kubemq cluster dev`. One node serves all requests, and the others keep trying to take over.

use std::collections::BTreeMap;

use kubemq_schema::address::Address;
use serde_json::Value;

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
    if row["port_in_use"] != true {
        return None;
    }

    let host = host_of(row, peers)?;
    let is_owner = |other: &&Value| {
        let is_same_source = other["binding"] == row["binding"] && other["source_config"] == row["source_config"];
        let has_port = match other["state"].as_str() {
            Some("running" | "failing") => true,
            Some("waiting") => other["port_in_use"] == false,
            _ => false,
        };
        is_same_source && has_port && host_of(other, peers) == Some(host)
    };
    rows.iter().find(is_owner)?["node"].as_str()
}

fn host_of<'a>(row: &Value, peers: &'a BTreeMap<String, String>) -> Option<&'a str> {
    Some(Address::parse(peers.get(row["node"].as_str()?)?)?.host)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn row(node: &str, state: &str, listen: &str) -> Value {
        let config = json!({"listen": listen});
        json!({"node": node, "state": state, "port_in_use": state == "waiting", "source_config": config})
    }

    #[test]
    fn a_port_that_another_program_has_stays_a_problem() {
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
