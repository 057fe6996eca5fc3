//! Bindings and bridges in a running server.

mod bridges;
mod dead_letters;
mod delivery;
mod examples;
mod gateway;
mod http_target;
mod kafka;
mod moves;
mod outbox;
mod owners;
mod placement;
mod postgres;
mod prefetched;
mod remote_queues;
pub(crate) mod saved_state;
mod shared_offsets;
mod single_node;
mod skips;
mod starts;
mod strict;
mod transform;
mod waiting;
mod webhooks;

use std::path::PathBuf;

use kubemq_tests::api::Api;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Options, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A bindings file that the server reads.
struct BindingsFile {
    directory: TempDir,
}

impl BindingsFile {
    fn new(text: &str) -> Self {
        let file = Self { directory: tempfile::tempdir().unwrap() };
        file.write(text);
        file
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("bindings.yaml")
    }

    fn write(&self, text: &str) {
        std::fs::write(self.path(), text).unwrap();
    }

    fn options(&self) -> Options {
        let arguments = vec!["--bindings".to_owned(), self.path().display().to_string()];
        Options { arguments, errors_expected: true, ..Options::default() }
    }
}

/// Returns a source or target that is a channel of the broker itself.
fn endpoint(pattern: &str, channel: &str) -> Value {
    json!({"kind": format!("kubemq.{pattern}"), "properties": {"channel": channel}})
}

/// Defines a binding, and waits until it runs.
async fn bind(api: &Api, name: &str, spec: Value) {
    let path = format!("/bindings/{name}");
    api.ok("PUT", &path, &json!({"spec": spec})).await;
    api.get_when(&path, |binding| binding["status"]["state"] == "running").await;
}

/// Waits until a queue holds exactly these bodies, and returns its messages.
pub(crate) async fn wait_for_bodies(api: &Api, queue: &str, bodies: &[&str]) -> Vec<Value> {
    wait_until(&format!("{bodies:?} in the queue {queue}"), WAIT_TIMEOUT, async || {
        let response = api.call("POST", &format!("/channels/queues/{queue}/browse"), &json!({})).await;
        let messages = response.json()["items"].as_array()?.clone();
        messages.iter().map(|message| &message["body"]).eq(bodies).then_some(messages)
    })
    .await
}

/// Redrives a queue, and returns how many dead letters were returned and how many were skipped.
async fn redrive(api: &Api, queue: &str) -> Value {
    let job = api.ok("POST", "/jobs", &json!({"action": "redrive", "channel": queue})).await;
    let job = api.get_when(&format!("/jobs/{}", job["id"].as_str().unwrap()), |job| job["state"] == "done").await;
    json!({"done": job["done"], "skipped": job["skipped"]})
}

/// Waits until the cluster knows where a queue's dead letter belongs, and redrives it.
async fn redrive_one(api: &Api, queue: &str) {
    let job = json!({"action": "redrive", "channel": queue});
    let has_target = async || (api.ok("POST", "/jobs?dryRun=true", &job).await["count"] == 1).then_some(());
    wait_until("a dead letter with a target", WAIT_TIMEOUT, has_target).await;
    assert_eq!(redrive(api, queue).await, json!({"done": 1, "skipped": 0}), "{queue}");
}
