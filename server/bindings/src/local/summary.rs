//! Each binding as one item for the whole cluster, from its definition and from the rows that the nodes report.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_api::{BindingOrigin, BindingStatus};
use kubemq_connectors::Binding;
use kubemq_connectors::config::api::Spec;
use kubemq_connectors::engine::{MAX_STUCK_TOPICS, Phase};
use serde_json::{Value, json};

use super::LocalBindings;
use crate::definitions::{BINDINGS, Document};
use crate::requests::NodeBindings;

/// The states of rows. If the nodes disagree, a binding has the first of their states.
const STATES: [&str; 9] =
    ["invalid", "failing", "waiting", "starting", "stopped", "running", "paused", "idle", "unknown"];

/// The rows of one binding, from all nodes.
#[derive(Default)]
struct Rows<'a> {
    list: Vec<&'a Value>,
    stats: Vec<&'a Value>,
}

impl LocalBindings {
    /// Returns all bindings, sorted by name, given the report of all nodes.
    pub fn summarize(&self, report: &NodeBindings) -> Vec<kubemq_api::Binding> {
        let view = self.definitions().view();
        let mut all: BTreeMap<&str, Rows<'_>> = view.names().into_iter().map(|name| (name, Rows::default())).collect();
        for row in &report.list {
            all.entry(text(row, "binding")).and_modify(|rows| rows.list.push(row));
        }
        for row in &report.stats {
            all.entry(text(row, "binding")).and_modify(|rows| rows.stats.push(row));
        }
        let summarize = |(name, rows): (&str, Rows<'_>)| {
            let origin = view.origin(name);
            let binding = self.find(name);
            let effective = view.documents.get(&BINDINGS.key(name)).filter(|_| !origin.is_in_file);
            let spec = match (effective, &binding) {
                (Some(document), _) => Document::decode(document).spec,
                (None, Some(binding)) => binding.masked_spec(),
                (None, None) => rows.spec(name),
            };
            let mut status = rows.status(binding.as_ref());
            if BINDINGS.is_paused(&view.documents, name) {
                Phase::Paused.name().clone_into(&mut status.state);
            }
            kubemq_api::Binding {
                name: name.to_owned(),
                spec,
                source: if effective.is_some() { BindingOrigin::Api } else { BindingOrigin::File },
                revision: origin.revision(),
                shadowed: origin.is_shadowed(),
                can_control: false,
                status,
            }
        };
        all.into_iter().map(summarize).collect()
    }
}

impl Rows<'_> {
    fn status(&self, binding: Option<&Binding>) -> BindingStatus {
        let runs_there = |row: &Value| self.stats.iter().any(|stats| stats["node"] == row["node"]);
        // A node that cannot run a binding is no problem while another node does its work.
        let all_count = self.stats.is_empty() || binding.is_some_and(Binding::runs_on_every_node);
        let rows: Vec<&Value> = self.list.iter().copied().filter(|row| all_count || runs_there(row)).collect();
        let rank = |row: &&Value| STATES.iter().position(|state| row["state"] == *state);
        let worst = rows.iter().copied().min_by_key(|row| (rank(row), text(row, "error").is_empty()));
        let error = worst.filter(|row| !text(row, "error").is_empty()).map(|worst| {
            if rows.iter().all(|row| row["error"] == worst["error"]) {
                return text(worst, "error").to_owned();
            }
            format!("on the node {}: {}", text(worst, "node"), text(worst, "error"))
        });
        let kind = |own: Option<&str>, key: &str| {
            own.or_else(|| self.list.iter().find_map(|row| row[key].as_str())).unwrap_or_default().to_owned()
        };
        let sum = |key: &str| self.stats.iter().filter_map(|row| row[key].as_u64()).sum();
        let max = |key: &str| self.stats.iter().filter_map(|row| row[key].as_u64()).max();
        let topics = |key: &str| -> Vec<String> {
            let listed = self.stats.iter().filter_map(|row| row[key].as_array()).flatten();
            let distinct: BTreeSet<&str> = listed.filter_map(Value::as_str).collect();
            distinct.into_iter().take(MAX_STUCK_TOPICS).map(str::to_owned).collect()
        };
        let mut nodes: Vec<String> = self.stats.iter().map(|row| text(row, "node").to_owned()).collect();
        nodes.sort();
        BindingStatus {
            state: worst.map_or(Phase::Starting.name(), |row| text(row, "state")).to_owned(),
            error,
            blocked: rows.iter().any(|row| row["blocked"] == true),
            nodes,
            source_kind: kind(binding.and_then(|it| it.sources.first()).map(|it| it.kind.about().name), "source_type"),
            target_kind: kind(binding.and_then(|it| it.targets.first()).map(|it| it.kind.about().name), "target_type"),
            requests: sum("request_count"),
            delivered: sum("response_count"),
            errors: sum("errors_count"),
            dropped: sum("dropped_count"),
            in_flight: sum("in_flight"),
            lag: max("lag"),
            stuck_topics: topics("stuck_topics"),
            pending_topics: topics("pending_topics"),
            missed_offsets: max("missed_offsets"),
            ..BindingStatus::default()
        }
    }

    /// Returns what the rows show of a definition that is only in other nodes' files.
    fn spec(&self, name: &str) -> Spec {
        let endpoint = |role: &str| {
            let row = self.list.iter().find(|row| !row["source_config"].is_null())?;
            let kind = &row[format!("{role}_type")];
            let config = &row[format!("{role}_config")];
            let key = if config.is_array() { "connections" } else { "properties" };
            Some((role.to_owned(), json!({"kind": kind, key: config})))
        };
        let queue = self.list.iter().find_map(|row| row.get("dead_letter_queue"));

        let mut spec: Spec = ["source", "target"].into_iter().filter_map(endpoint).collect();
        spec.insert("name".to_owned(), name.into());
        spec.extend(queue.map(|queue| ("dead_letter_queue".to_owned(), queue.clone())));
        spec
    }
}

fn text<'a>(row: &'a Value, key: &str) -> &'a str {
    row[key].as_str().unwrap_or_default()
}
