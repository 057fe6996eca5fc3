//! An identity provider for unit tests, here and in the crates above.

#![allow(clippy::unwrap_used, clippy::disallowed_types, reason = "only tests run this")]

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use kubemq_listener::tls::crypto_provider;
use kubemq_runtime::{OnFailure, Runtime};
use parking_lot::RwLock;
use tokio::net::TcpListener;

/// A web server's response, which a test can change.
pub(crate) type Page = Arc<RwLock<(StatusCode, String)>>;

/// Starts a web server with one page and returns its address.
pub(crate) async fn serve(runtime: &Runtime, page: &Page) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let page = Arc::clone(page);
    let routes = Router::new().route("/{*any}", get(async move || page.read().clone()));
    drop(runtime.tasks.spawn("web", OnFailure::Log, async move { axum::serve(listener, routes).await }));
    format!("http://{address}/page")
}

pub(crate) fn page(text: &str) -> Page {
    Arc::new(RwLock::new((StatusCode::OK, text.to_owned())))
}

/// Returns a private key, and a key set that has its public key under the given id.
pub(crate) fn key_set(id: &str) -> (String, String) {
    use base64::Engine as _;
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let point = pair.public_key_raw();
    let text = |bytes| base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes);
    let key = serde_json::json!({
        "kty": "EC", "crv": "P-256", "alg": "ES256", "kid": id, "x": text(&point[1..33]), "y": text(&point[33..]),
    });
    (pair.serialize_pem(), serde_json::json!({ "keys": [key] }).to_string())
}

/// Starts an OpenID Connect provider, and returns its issuer URL and its private key for ES256.
pub async fn start_provider(runtime: &Runtime) -> (String, String) {
    crypto_provider().install_default().ok();
    let (key, keys) = key_set("first");
    let document = serde_json::json!({"jwks_uri": serve(runtime, &page(&keys)).await}).to_string();
    (serve(runtime, &page(&document)).await, key)
}
