//! Serves the dashboard, whose bundle is built from `server/ui` and checked in.
//!
//! The files hold no data, so they need no credentials. The page sends its token to the API itself.

use std::io::Write as _;
use std::sync::OnceLock;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::shared::Shared;

/// One file of the bundle.
struct File {
    path: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
    gzipped: OnceLock<Vec<u8>>,
}

static FILES: [File; 4] = [
    File::new("/", "text/html; charset=utf-8", include_bytes!("../../ui/dist/index.html")),
    File::new("/app.js", "text/javascript; charset=utf-8", include_bytes!("../../ui/dist/app.js")),
    File::new("/app.css", "text/css; charset=utf-8", include_bytes!("../../ui/dist/app.css")),
    File::new("/icon.svg", "image/svg+xml", include_bytes!("../../ui/dist/icon.svg")),
];

/// Returns whether a path is that of a file of the dashboard.
pub(super) fn has_file(path: &str) -> bool {
    FILES.iter().any(|file| file.path == path)
}

pub(super) fn routes() -> Router<Shared> {
    FILES.iter().fold(Router::new(), |router, file| {
        let serve = async move |State(shared): State<Shared>, headers: HeaderMap| file.respond(&shared, &headers);
        router.route(file.path, get(serve))
    })
}

impl File {
    const fn new(path: &'static str, content_type: &'static str, bytes: &'static [u8]) -> Self {
        Self { path, content_type, bytes, gzipped: OnceLock::new() }
    }

    fn respond(&'static self, shared: &Shared, request: &HeaderMap) -> Response {
        let has =
            |name, text: &str| request.get(name).and_then(|it| it.to_str().ok()).is_some_and(|it| it.contains(text));
        let provider = shared.admission.security.login().map(|login| login.origins.join(" ")).unwrap_or_default();
        let policy = format!(
            "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'; connect-src 'self' {provider}"
        );
        let tag = format!("W/\"{:08x}\"", crc32c::crc32c(self.bytes));
        let is_cached = has(header::IF_NONE_MATCH, &tag);
        let headers = [
            (header::CONTENT_TYPE, self.content_type),
            (header::CONTENT_SECURITY_POLICY, policy.trim_end()),
            // The browser checks its copy at each load, so that the page matches the API after an upgrade.
            (header::CACHE_CONTROL, "no-cache"),
            (header::ETAG, &tag),
            (header::VARY, "accept-encoding"),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "same-origin"),
        ];
        if is_cached {
            (StatusCode::NOT_MODIFIED, headers).into_response()
        } else if has(header::ACCEPT_ENCODING, "gzip") {
            let gzipped = self.gzipped.get_or_init(|| gzip(self.bytes));
            (headers, [(header::CONTENT_ENCODING, "gzip")], gzipped.as_slice()).into_response()
        } else {
            (headers, self.bytes).into_response()
        }
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    // Writing to memory cannot fail.
    encoder.write_all(bytes).and_then(|()| encoder.finish()).unwrap_or_default()
}
