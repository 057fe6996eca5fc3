//! A client for the management API.

use serde_json::Value;

use crate::Server;
use crate::rest::{Rest, RestResponse};
use crate::wait::{WAIT_TIMEOUT, wait_until};

/// `/api/v1` of a server.
#[derive(Clone, Debug)]
pub struct Api {
    port: Rest,
    headers: Vec<(String, String)>,
}

impl Api {
    /// Returns a client that calls from localhost without credentials.
    #[must_use]
    pub fn of(server: &Server) -> Self {
        let headers = vec![("Content-Type".to_owned(), "application/json".to_owned())];
        Self { port: Rest::new(server.http()), headers }
    }

    /// Returns a client that also sends this header.
    #[must_use]
    pub fn with_header(&self, name: &str, value: &str) -> Self {
        let mut api = self.clone();
        api.headers.push((name.to_owned(), value.to_owned()));
        api
    }

    /// Sends a request to a path below `/api/v1`. A null body is left out.
    pub async fn call(&self, method: &str, path: &str, body: &Value) -> RestResponse {
        let headers: Vec<(&str, &str)> = self.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.port.call(method, &format!("/api/v1{path}"), &headers, &body).await
    }

    /// Sends a request and returns the JSON of its response.
    ///
    /// # Panics
    ///
    /// Panics if the request fails.
    pub async fn ok(&self, method: &str, path: &str, body: &Value) -> Value {
        let response = self.call(method, path, body).await;
        assert!((200..300).contains(&response.status), "{method} {path}: {response:?}");
        response.json()
    }

    /// Like [`Api::ok`], for a GET.
    pub async fn get(&self, path: &str) -> Value {
        self.ok("GET", path, &Value::Null).await
    }

    /// Repeats a GET until its response meets a condition, and returns that response.
    pub async fn get_when(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let poll = async || Some(self.call("GET", path, &Value::Null).await.json()).filter(&condition);
        wait_until(path, WAIT_TIMEOUT, poll).await
    }

    /// Sends a request that must fail, and returns its status and the field that it blames, if any.
    ///
    /// # Panics
    ///
    /// Panics if the response is not a problem.
    pub async fn problem(&self, method: &str, path: &str, body: &Value) -> (u16, String) {
        let response = self.call(method, path, body).await;
        let kind = response.headers.get("content-type").map(String::as_str);
        assert_eq!(kind, Some("application/problem+json"), "{method} {path}: {response:?}");
        (response.status, response.json()["errors"][0]["pointer"].as_str().unwrap_or_default().to_owned())
    }
}
