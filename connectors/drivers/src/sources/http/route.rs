//! Matching requests to bindings.

use std::cmp::Reverse;

use axum::http::Method;
use kubemq_connectors::Failure;

/// The hosts, methods and path pattern of the requests that a binding handles.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) methods: Vec<Method>,
    hosts: Vec<HostPattern>,
    path: Vec<PathSegment>,
}

/// A pattern of host names, in lower case. More specific patterns sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HostPattern {
    Name(String),
    /// All names that end with a suffix such as `.shop.example`, which is preceded by its length.
    Subdomains(Reverse<usize>, String),
    Any,
}

impl HostPattern {
    fn read(text: &str) -> Result<Self, Failure> {
        let pattern = text.trim_end_matches('.').to_ascii_lowercase();
        let name = pattern.strip_prefix("*.").unwrap_or(&pattern);
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
        if !name.split('.').all(|label| !label.is_empty() && label.chars().all(is_allowed)) {
            return Err(Failure::permanent(format_args!(
                "`hosts`: {text} is not a host name such as shop.example or *.shop.example; leave out the scheme and \
                 the port"
            )));
        }
        Ok(match pattern.strip_prefix('*') {
            Some(suffix) => Self::Subdomains(Reverse(suffix.len()), suffix.to_owned()),
            None => Self::Name(pattern),
        })
    }

    fn matches(&self, host: &str) -> bool {
        match self {
            Self::Name(name) => host.eq_ignore_ascii_case(name),
            Self::Subdomains(_, suffix) => {
                let start = host.len().checked_sub(suffix.len()).filter(|start| *start > 0);
                start.and_then(|start| host.get(start..)).is_some_and(|end| end.eq_ignore_ascii_case(suffix))
            }
            Self::Any => true,
        }
    }
}

/// One segment of a path pattern. More specific segments sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PathSegment {
    Literal(String),
    /// Any single segment.
    Parameter,
    /// All remaining segments, or none.
    Rest,
}

impl Route {
    /// Without `hosts`, the route is for any host.
    pub(super) fn read(hosts: &[&str], methods: &[&str], path: &str) -> Result<Self, Failure> {
        let methods = methods.iter().map(|name| match name.to_ascii_uppercase().as_str() {
            "GET" => Ok(Method::GET),
            "POST" => Ok(Method::POST),
            "PUT" => Ok(Method::PUT),
            "PATCH" => Ok(Method::PATCH),
            "DELETE" => Ok(Method::DELETE),
            _ => Err(Failure::permanent(format_args!("`methods`: {name} is not one of GET, POST, PUT, PATCH, DELETE"))),
        });
        let names: Vec<&str> = names(path).collect();
        let last = names.len().saturating_sub(1);
        let segments = names.iter().enumerate().map(|(index, name)| match *name {
            "*" if index == last => Ok(PathSegment::Rest),
            name if name.contains('*') => Err(Failure::permanent(format_args!(
                "`path: {path}` is invalid: `*` is allowed only as the whole last segment"
            ))),
            name if name.starts_with(':') => Ok(PathSegment::Parameter),
            name => Ok(PathSegment::Literal(name.to_owned())),
        });
        let hosts = match hosts {
            [] => vec![HostPattern::Any],
            hosts => hosts.iter().map(|host| HostPattern::read(host)).collect::<Result<_, _>>()?,
        };
        Ok(Self { hosts, methods: methods.collect::<Result<_, _>>()?, path: segments.collect::<Result<_, _>>()? })
    }

    /// Matches a request. Returns the patterns, which sort lower the more specific they are, or `None` if it does not
    /// match.
    pub(super) fn matches(&self, host: &str, path: &str) -> Option<(&HostPattern, &[PathSegment])> {
        Some((self.hosts.iter().filter(|pattern| pattern.matches(host)).min()?, self.matches_path(path)?))
    }

    fn matches_path(&self, path: &str) -> Option<&[PathSegment]> {
        let mut names = names(path);
        for segment in &self.path {
            match (segment, names.next()) {
                (PathSegment::Rest, _) => return Some(&self.path),
                (PathSegment::Parameter, Some(_)) => {}
                (PathSegment::Literal(name), Some(actual)) if name == actual => {}
                _ => return None,
            }
        }
        names.next().is_none().then_some(&self.path)
    }

    /// Returns a method that both routes handle for the same hosts and paths.
    pub(super) fn conflict(&self, other: &Self) -> Option<&Method> {
        let is_same = self.path == other.path && self.hosts.iter().any(|host| other.hosts.contains(host));
        self.methods.iter().find(|method| is_same && other.methods.contains(method))
    }
}

/// Returns the segments of a path, ignoring a trailing slash.
fn names(path: &str) -> impl Iterator<Item = &str> {
    path.trim_matches('/').split('/').filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(path: &str) -> Route {
        Route::read(&[], &["post", "PUT"], path).unwrap()
    }

    #[test]
    fn paths_match_by_segment() {
        let matches = |pattern: &str, path: &str| route(pattern).matches_path(path).is_some();
        assert!(matches("/orders", "/orders") && matches("orders", "/orders/"));
        assert!(!matches("/orders", "/orders/new") && !matches("/orders", "/"));
        assert!(matches("/orders/:id", "/orders/5") && !matches("/orders/:id", "/orders"));
        assert!(matches("/*", "/") && matches("/a/*", "/a/b/c") && !matches("/a/*", "/b"));
        assert!(route("/orders/new").matches_path("/orders/new") < route("/orders/:id").matches_path("/orders/new"));
        assert!(route("/orders/:id").matches_path("/orders/new") < route("/*").matches_path("/orders/new"));
    }

    #[test]
    fn the_most_specific_host_wins_over_any_path() {
        let at = |hosts: &[&str], path| Route::read(hosts, &["post"], path).unwrap();
        let routes =
            [at(&["b.example", "A.eu.shop."], "/*"), at(&["*.eu.shop"], "/*"), at(&["*.shop"], "/a"), at(&[], "/a")];
        let winner = |host| (0..4).filter_map(|index| Some((routes[index].matches(host, "/a")?, index))).min();
        for (host, expected) in [("a.EU.shop", 0), ("x.y.eu.shop", 1), ("eu.shop", 2), ("shop", 3), ("", 3)] {
            assert_eq!(winner(host).map(|(_, index)| index), Some(expected), "{host}");
        }
        assert_eq!(at(&["a", "b"], "/").conflict(&at(&["B"], "/")), Some(&Method::POST));
        assert_eq!(at(&["a"], "/").conflict(&at(&["b"], "/")).or(at(&["a"], "/").conflict(&at(&[], "/"))), None);
        for invalid in ["http://a", "a:80", "*", "a.*", "*a", "a..b"] {
            assert!(Route::read(&[invalid], &["post"], "/").is_err(), "{invalid}");
        }
    }

    #[test]
    fn invalid_routes_are_rejected() {
        assert!(Route::read(&[], &["fetch"], "/").unwrap_err().to_string().contains("fetch is not one of"));
        assert!(Route::read(&[], &["get"], "/*/a").is_err());
    }

    #[test]
    fn identical_routes_conflict() {
        assert_eq!(route("/a/:x").conflict(&route("a/:y")), Some(&Method::POST));
        assert_eq!(route("/a/:x").conflict(&route("/a/b")), None);
        assert_eq!(route("/a").conflict(&Route::read(&[], &["get"], "/a").unwrap()), None);
    }
}
