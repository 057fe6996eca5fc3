//! Registers the handlers of one subject. In tests it also collects their descriptions, which the program does not
//! contain.

use axum::Router;

use crate::admin::Shared;

/// A set of routes.
pub(super) struct Routes {
    pub(super) router: Router<Shared>,
    /// The method, path and handler of each route in `router`.
    #[cfg(test)]
    pub(super) registered: Vec<[&'static str; 3]>,
    /// What the handlers' `utoipa::path` attributes say.
    #[cfg(test)]
    pub(super) description: utoipa::openapi::OpenApi,
}

impl Routes {
    pub(super) fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        #[cfg(test)]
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
        #[cfg(test)]
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($handler),+))]
        struct Description;

        Routes {
            router: axum::Router::new()$(.route($path, axum::routing::$method($handler)))+,
            #[cfg(test)]
            registered: vec![$([stringify!($method), $path, stringify!($handler)]),+],
            #[cfg(test)]
            description: <Description as utoipa::OpenApi>::openapi(),
        }
    }};
}

pub(super) use routes;
