//! Deletes documents from the other indexes of an alias. The server applies a delete only to the write index.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_connectors::{BatchOutcome, Failure, Response};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Elasticsearch, classify_item, json_of, parse_response};
use crate::http::Reply;
use crate::targets::push_json_line;

/// Maximum number of documents that one request looks for.
const MAX_LOOKUPS: usize = 1000;

/// The name that a message gives its index, and its document's id.
pub(super) struct Location {
    pub(super) index: String,
    pub(super) id: String,
}

/// The copies of some documents in the other indexes of an alias.
struct Copies {
    /// The bulk request that deletes them.
    lines: Vec<u8>,
    /// Whether the user may read all of those indexes.
    is_complete: bool,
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

    /// Returns `false` if the user may not list, read or write some of the indexes. Such a user can still write
    /// through the alias, so its queue must move on.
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

        let mut is_complete = true;
        for indexes in others.chunks(MAX_LOOKUPS.div_ceil(ids.len())) {
            let copies = self.find_copies(indexes, ids).await?;
            is_complete &= copies.is_complete;

            if !copies.lines.is_empty() {
                is_complete &= self.delete_copies(copies.lines).await?;
            }
        }

        Ok(is_complete)
    }

    /// Finds the documents that exist, so that a read-only index without them is no obstacle. Each index comes
    /// with its options for the alias. Unlike a search, this sees the latest writes.
    async fn find_copies(&self, indexes: &[(&String, &Value)], ids: &[&str]) -> Result<Copies, Failure> {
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
        if is_request_denied(&reply) {
            return Ok(Copies { lines: Vec::new(), is_complete: false });
        }

        let found = parse_response(&reply, self.chosen_by())?;
        let mut lines = Vec::new();
        let mut is_complete = true;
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
                None if is_item_denied(result) => is_complete = false,
                None => {
                    let reason = result["error"]["reason"].as_str().unwrap_or("the response is incomplete");
                    return Err(Failure::setup(reason).with_advice("check that the indexes are open"));
                }
            }
        }

        Ok(Copies { lines, is_complete })
    }

    /// Returns `false` if the user may not delete some of them.
    async fn delete_copies(&self, lines: Vec<u8>) -> Result<bool, Failure> {
        let reply = self.call(Method::POST, &["_bulk"], lines.into()).await?;
        if is_request_denied(&reply) {
            return Ok(false);
        }

        let results = parse_response(&reply, self.chosen_by())?;
        let mut is_complete = true;
        for item in results["items"].as_array().into_iter().flatten() {
            let result = &item["delete"];
            if is_item_denied(result) {
                is_complete = false;
            } else if !result["result"].is_string() {
                return Err(classify_item(result, self.chosen_by()));
            }
        }

        Ok(is_complete)
    }
}

/// A read-only cluster also responds with 403, but that is an outage. A denial by AWS or a proxy has no error type.
fn is_request_denied(reply: &Reply) -> bool {
    reply.status == StatusCode::FORBIDDEN && json_of(reply)["error"]["type"] != "cluster_block_exception"
}

fn is_item_denied(result: &Value) -> bool {
    result["error"]["type"] == "security_exception"
}

fn mark_incomplete(responses: &mut [Response], positions: &[usize]) {
    let reason = "the delete may have left copies in other indexes of the alias; grant the user \
        `view_index_metadata`, `read` and `delete` on all of them";

    for position in positions {
        if let Some(response) = responses.get_mut(*position) {
            *response = std::mem::take(response).unapplied_if(true, reason);
        }
    }
}
