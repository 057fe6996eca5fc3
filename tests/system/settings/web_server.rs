//! A web server for the settings that name a URL.

use std::sync::Arc;

use kubemq_runtime::OnFailure;
use kubemq_runtime::task::AbortOnDrop;
use kubemq_tests::process::free_port;
use kubemq_tests::wait::runtime;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

/// Serves one JSON document under every path, on a loopback port.
pub(super) struct WebServer {
    pub(super) url: String,
    document: Arc<Mutex<Value>>,
    _accepting: AbortOnDrop<()>,
}

impl WebServer {
    pub(super) fn start(document: Value) -> Self {
        let (socket, port) = free_port();
        let listener = socket.listen(16).unwrap();
        let document = Arc::new(Mutex::new(document));

        let served = Arc::clone(&document);
        let accepting = runtime().tasks.spawn("web-server", OnFailure::Log, async move {
            while let Ok((client, _)) = listener.accept().await {
                let mut client = BufReader::new(client);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") && client.read_line(&mut head).await.is_ok_and(|read| read > 0) {}

                let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}", served.lock());
                client.write_all(response.as_bytes()).await.ok();
            }
        });
        Self { url: format!("http://127.0.0.1:{port}"), document, _accepting: accepting.abort_on_drop() }
    }

    pub(super) fn set(&self, document: Value) {
        *self.document.lock() = document;
    }
}
