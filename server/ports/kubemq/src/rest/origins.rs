//! CORS: which web origins may call the broker from a browser.
//!
//! Browsers send a preflight only for some requests, and never for a WebSocket, so the server itself also rejects
//! requests from other origins: see [`kubemq_listener::browser`].

use std::time::Duration;

use axum::http::{HeaderName, Method};
use kubemq_listener::browser::{LOCAL, matches_origin};
use tower_http::cors::{AllowHeaders, AllowOrigin, CorsLayer};

/// The CORS settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origins {
    /// Allowed origins, such as `https://shop.example`. `local` matches localhost and `*` matches all.
    pub allowed: Vec<String>,
    /// Allowed methods.
    pub methods: Vec<String>,
    /// Allowed request headers. If empty, all are allowed.
    pub headers: Vec<String>,
    /// Response headers that pages may read in addition to the standard ones.
    pub exposed: Vec<String>,
    /// Whether browsers may send credentials such as cookies.
    pub with_credentials: bool,
    /// How long browsers may cache a preflight response. Zero leaves it to the browser.
    pub max_age: Duration,
}

impl Default for Origins {
    fn default() -> Self {
        Self {
            allowed: vec![LOCAL.to_owned()],
            methods: vec!["GET".to_owned(), "POST".to_owned()],
            headers: Vec::new(),
            exposed: Vec::new(),
            with_credentials: false,
            max_age: Duration::ZERO,
        }
    }
}

impl Origins {
    /// Returns the layer that responds to preflight requests.
    pub fn layer(&self) -> CorsLayer {
        let allowed = self.allowed.clone();
        let names = |names: &[String]| names.iter().filter_map(|name| name.parse().ok()).collect::<Vec<HeaderName>>();
        let headers = match names(&self.headers) {
            headers if headers.is_empty() => AllowHeaders::mirror_request(),
            headers => AllowHeaders::list(headers),
        };
        let methods = self.methods.iter().filter_map(|method| method.to_ascii_uppercase().parse().ok());
        let layer = CorsLayer::new()
            .allow_origin(AllowOrigin::predicate(move |origin, _| {
                origin.to_str().is_ok_and(|origin| matches_origin(origin, &allowed))
            }))
            .allow_methods(methods.collect::<Vec<Method>>())
            .allow_headers(headers)
            .allow_credentials(self.with_credentials)
            .expose_headers(names(&self.exposed));
        if self.max_age.is_zero() { layer } else { layer.max_age(self.max_age) }
    }
}
