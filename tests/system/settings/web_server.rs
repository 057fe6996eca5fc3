//! A web server for the settings that name a URL.

use std::sync::Arc;

use kubemq_runtime::OnFailure;
use kubemq_runtime::task::AbortOnDrop;
use kubemq_tests::process::free_port;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::wait::runtime;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Serves one JSON document under every path, on a loopback port.
pub(super) struct WebServer {
    pub(super) url: String,
    document: Arc<Mutex<Value>>,
    _accepting: AbortOnDrop<()>,
}

impl WebServer {
    pub(super) fn start(document: Value) -> Self {
        Self::listen(document, None, None)
    }

    /// Starts a server with the certificate in `files`, which requires the bearer token if one is given.
    pub(super) fn with_tls(files: &SecurityFiles, token: Option<&'static str>) -> Self {
        Self::listen(Value::Null, Some(tls_acceptor(files)), token)
    }

    fn listen(document: Value, tls: Option<TlsAcceptor>, token: Option<&'static str>) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (socket, port) = free_port();
        let listener = socket.listen(16).unwrap();
        let document = Arc::new(Mutex::new(document));

        let served = Arc::clone(&document);
        let accepting = runtime().tasks.spawn("web-server", OnFailure::Log, async move {
            while let Ok((client, _)) = listener.accept().await {
                let Some(tls) = &tls else {
                    respond(client, &served, token).await;
                    continue;
                };
                if let Ok(client) = tls.accept(client).await {
                    respond(client, &served, token).await;
                }
            }
        });
        Self { url: format!("{scheme}://127.0.0.1:{port}"), document, _accepting: accepting.abort_on_drop() }
    }

    pub(super) fn set(&self, document: Value) {
        *self.document.lock() = document;
    }
}

/// Returns the server's side of TLS with the certificate in `files`.
pub(super) fn tls_acceptor(files: &SecurityFiles) -> TlsAcceptor {
    let certificate = CertificateDer::from_pem_slice(files.read("server.pem").as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(files.read("server.key").as_bytes()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(kubemq_listener::tls::crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();

    TlsAcceptor::from(Arc::new(config))
}

async fn respond(client: impl AsyncRead + AsyncWrite + Unpin, document: &Mutex<Value>, token: Option<&str>) {
    let mut client = BufReader::new(client);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && client.read_line(&mut head).await.is_ok_and(|read| read > 0) {}

    let is_allowed = token.is_none_or(|token| head.contains(&format!("authorization: Bearer {token}\r\n")));
    let status = if is_allowed { "200 OK" } else { "401 Unauthorized" };
    let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{}", document.lock());
    client.write_all(response.as_bytes()).await.ok();
    client.shutdown().await.ok();
}
