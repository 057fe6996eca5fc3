//! Registers the handlers of one subject. For the test that generates `openapi.json`, it also collects their
//! descriptions.

use axum::Router;

use crate::shared::Shared;

/// A set of routes.
pub(super) struct Routes {
    pub(super) router: Router<Shared>,
    /// The method, path and handler of each route in `router`.
    #[cfg(all(test, feature = "openapi"))]
    pub(super) registered: Vec<[&'static str; 3]>,
    /// What the handlers' `utoipa::path` attributes say.
    #[cfg(all(test, feature = "openapi"))]
    pub(super) description: utoipa::openapi::OpenApi,
}

impl Routes {
    pub(super) fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        #[cfg(all(test, feature = "openapi"))]
        {
            self.registered.extend(other.registered);
            self.description.merge(other.description);
        }
        self
    }
}

/// Returns the [`Routes`] for lines of the form `get "/path" => handler,`.
macro_rules! routes {
    ($($method:ident $path:literal => $handler:ident,)+) => {{
        #[cfg(all(test, feature = "openapi"))]
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($handler),+))]
        struct Description;

        Routes {
            router: axum::Router::new()$(.route($path, axum::routing::$method($handler)))+,
            #[cfg(all(test, feature = "openapi"))]
            registered: vec![$([stringify!($method), $path, stringify!($handler)]),+],
            #[cfg(all(test, feature = "openapi"))]
            description: <Description as utoipa::OpenApi>::openapi(),
        }
    }};
}

pub(super) use routes;
