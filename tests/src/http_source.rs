//! A server with an `http` source, for tests that try something on every port.

use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::http::http_get;
use crate::process::free_port;
use crate::wait::WAIT_TIMEOUT;
use crate::{Options, Server, wait_until};

/// A server whose binding stores the requests for `/hook` in the queue `hooks`.
pub struct WithHttpSource {
    /// The server.
    pub server: Server,
    /// The address of the source.
    pub source: String,
    _resources: (TempDir, TcpSocket),
}

impl WithHttpSource {
    /// Starts the server with additional `key=value` settings, and waits until the source listens.
    ///
    /// # Panics
    ///
    /// Panics if it does not.
    pub async fn start(mut options: Options, settings: &[&str]) -> Self {
        let (directory, (reserved, port)) = (tempfile::tempdir().expect("a temporary directory"), free_port());
        let (file, source) = (directory.path().join("bindings.yaml"), format!("127.0.0.1:{port}"));
        let properties =
            json!({"methods": "get,post", "path": "/hook", "listen": source, "request_timeout_ms": 30_000});
        let bindings = json!({"bindings": [{
            "name": "hook",
            "source": {"kind": "http", "properties": properties},
            "target": {"kind": "kubemq.queue", "properties": {"channel": "hooks"}},
        }]});
        std::fs::write(&file, bindings.to_string()).expect("to write the bindings");
        options.arguments.extend(["--bindings".to_owned(), file.display().to_string()]);
        options.set(settings);
        let server = Server::start_with(options).await;
        wait_until("the source to listen", WAIT_TIMEOUT, async || http_get(&source, "/").ok()).await;
        Self { server, source, _resources: (directory, reserved) }
    }
}
