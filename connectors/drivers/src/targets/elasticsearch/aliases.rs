//! Deletes documents from the other indexes of an alias. The server applies a delete only to the write index.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_connectors::{BatchOutcome, Failure, Response};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Elasticsearch, classify_item, parse_response};
use crate::targets::push_json_line;

/// Maximum number of documents that one request looks for.
const MAX_LOOKUPS: usize = 1000;

/// The name that a message gives its index, and its document's id.
pub(super) struct Location {
    pub(super) index: String,
    pub(super) id: String,
}

impl Elasticsearch {
    /// Completes the confirmed deletes of a bulk request. If that fails for one, it and all later writes are unconfirmed.
    pub(super) async fn finish_deletes(
        &self,
        locations: &[Location],
        items: &[Value],
        mut outcome: BatchOutcome,
    ) -> BatchOutcome {
        let mut groups: BTreeMap<(&str, &str), Vec<usize>> = BTreeMap::new();
        for (position, (location, item)) in locations.iter().zip(items).take(outcome.confirmed.len()).enumerate() {
            if let Some(write_index) = item["delete"]["_index"].as_str().filter(|index| *index != location.index) {
                groups.entry((location.index.as_str(), write_index)).or_default().push(position);
            }
        }

        for ((alias, write_index), positions) in groups {
            let ids: Vec<&str> = positions.iter().map(|position| locations[*position].id.as_str()).collect();
            match self.delete_elsewhere(alias, write_index, &ids).await {
                Ok(true) => {}
                Ok(false) => mark_incomplete(&mut outcome.confirmed, &positions),
                Err(failure) => {
                    outcome.confirmed.truncate(positions[0]);
                    outcome.failure = Some(failure.with_context("cannot delete from the other indexes of the alias"));
                    outcome.blames_first = false;
                }
            }
        }

        outcome
    }

    /// Returns `false` if the user may not list the indexes of the alias.
    async fn delete_elsewhere(&self, alias: &str, write_index: &str, ids: &[&str]) -> Result<bool, Failure> {
        let reply = self.call(Method::GET, &[alias, "_alias"], Bytes::new()).await?;
        if reply.status == StatusCode::FORBIDDEN {
            return Ok(false);
        }

        let listed = parse_response(&reply, self.chosen_by())?;
        let others: Vec<(&String, &Value)> = listed
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(index, _)| index.as_str() != write_index)
            .filter_map(|(index, entry)| Some((index, entry["aliases"].get(alias)?)))
            .collect();

        for indexes in others.chunks(MAX_LOOKUPS.div_ceil(ids.len())) {
            let lines = self.find_copies(indexes, ids).await?;
            if !lines.is_empty() {
                self.delete_copies(lines).await?;
            }
        }

        Ok(true)
    }

    /// Returns the bulk request that deletes the documents that exist, so that a read-only index without them is no
    /// obstacle. Each index comes with its options for the alias. Unlike a search, this sees the latest writes.
    async fn find_copies(&self, indexes: &[(&String, &Value)], ids: &[&str]) -> Result<Vec<u8>, Failure> {
        let mut candidates = Vec::new();
        let mut lookups = Vec::new();
        for (index, options) in indexes {
            for id in ids {
                let mut address = json!({"_index": index, "_id": id});
                if let Some(routing) = options.get("index_routing") {
                    address["routing"] = routing.clone();
                }
                candidates.push((address.clone(), options.get("filter").is_some()));

                address["_source"] = Value::Bool(false);
                lookups.push(address);
            }
        }

        let body = json!({"docs": lookups}).to_string();
        let reply = self.call(Method::POST, &["_mget"], body.into()).await?;
        let found = parse_response(&reply, self.chosen_by())?;

        let mut lines = Vec::new();
        for (position, (address, is_filtered)) in candidates.iter().enumerate() {
            let result = &found["docs"][position];
            match result["found"].as_bool() {
                // The document may be outside of the alias.
                Some(true) if *is_filtered => {
                    return Err(Failure::permanent(
                        "the alias has a filter; delete the document with `_delete_by_query`",
                    ));
                }
                Some(true) => push_json_line(&mut lines, json!({"delete": address}).to_string().as_bytes()),
                Some(false) => {}
                None if result["error"]["type"] == "index_not_found_exception" => {}
                None => {
                    let reason = result["error"]["reason"].as_str().unwrap_or("the response is incomplete");
                    return Err(Failure::setup(reason)
                        .with_advice("check that the indexes are open and that the user may read them"));
                }
            }
        }

        Ok(lines)
    }

    async fn delete_copies(&self, lines: Vec<u8>) -> Result<(), Failure> {
        let reply = self.call(Method::POST, &["_bulk"], lines.into()).await?;
        let results = parse_response(&reply, self.chosen_by())?;

        let failed =
            results["items"].as_array().into_iter().flatten().find(|item| !item["delete"]["result"].is_string());
        failed.map_or(Ok(()), |item| Err(classify_item(&item["delete"], self.chosen_by())))
    }
}

fn mark_incomplete(responses: &mut [Response], positions: &[usize]) {
    let reason = "the delete reached only the write index of the alias; grant the user `view_index_metadata`";

    for position in positions {
        if let Some(response) = responses.get_mut(*position) {
            *response = std::mem::take(response).unapplied_if(true, reason);
        }
    }
}
