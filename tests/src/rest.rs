//! A client for the REST interface: single requests as `curl` sends them, and WebSockets.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::wait::{WAIT_TIMEOUT, timeout};

#[expect(clippy::disallowed_types, reason = "the harness runs outside the broker")]
type Stream = tokio::net::TcpStream;

/// The REST interface of a server.
#[derive(Clone, Debug)]
pub struct Rest {
    address: String,
}

/// An HTTP response.
#[derive(Debug)]
pub struct RestResponse {
    /// The status code.
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub text: String,
}

impl RestResponse {
    /// Returns the body as JSON, or null if it is not JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }

    /// Returns the `data` field of the response envelope.
    ///
    /// # Panics
    ///
    /// Panics if the request was rejected.
    pub fn data(&self) -> Value {
        let json = self.json();
        assert!(self.status == 200 && json["is_error"] == false && json["message"] == "OK", "{self:?}");
        json["data"].clone()
    }

    /// Returns the status and message of an error response.
    ///
    /// # Panics
    ///
    /// Panics if the request was not rejected.
    #[must_use]
    pub fn rejection(&self) -> (u16, String) {
        let json = self.json();
        assert!(json["is_error"] == true && json["data"].is_null(), "{self:?}");
        (self.status, json["message"].as_str().unwrap_or_default().to_owned())
    }
}

impl Rest {
    /// Returns a client of the interface at `address`.
    #[must_use]
    pub fn new(address: impl Into<String>) -> Self {
        Self { address: address.into() }
    }

    /// Returns the address, as `host:port`.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Posts JSON.
    pub async fn post(&self, path: &str, body: &Value) -> RestResponse {
        self.call("POST", path, &[("Content-Type", "application/json")], &body.to_string()).await
    }

    /// Sends a GET for `path`.
    pub async fn get(&self, path: &str) -> RestResponse {
        self.call("GET", path, &[], "").await
    }

    /// Sends one request on a new connection.
    ///
    /// # Panics
    ///
    /// Panics if no response arrives.
    pub async fn call(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> RestResponse {
        let mut socket = self.begin(method, path, headers, body).await;
        let mut response = Vec::new();
        timeout(WAIT_TIMEOUT * 2, socket.read_to_end(&mut response))
            .await
            .expect("a response before the timeout")
            .expect("a complete response");
        parse_response(&response)
    }

    /// Sends a request and returns the connection, from which the response can be read.
    ///
    /// # Panics
    ///
    /// Panics if the connection fails.
    pub async fn begin(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Stream {
        let mut socket = Stream::connect(&self.address).await.expect("a connection");
        let extra_headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Length: {}\r\n{extra_headers}\r\n",
            self.address,
            body.len()
        );
        socket.write_all(format!("{head}{body}").as_bytes()).await.expect("to send");
        socket
    }

    /// Opens a WebSocket.
    ///
    /// # Errors
    ///
    /// Returns the HTTP response if the server rejects the upgrade.
    ///
    /// # Panics
    ///
    /// Panics if no response arrives.
    pub async fn open(&self, path: &str) -> Result<RestWebSocket, RestResponse> {
        let socket = Stream::connect(&self.address).await.expect("a connection");
        let opening = tokio_tungstenite::client_async(format!("ws://{}{path}", self.address), socket);
        match timeout(WAIT_TIMEOUT, opening).await.expect("a response before the timeout") {
            Ok((socket, _)) => Ok(RestWebSocket(socket)),
            Err(Error::Http(response)) => {
                let (head, body) = response.into_parts();
                let text = String::from_utf8_lossy(&body.unwrap_or_default()).into_owned();
                Err(RestResponse { status: head.status.as_u16(), headers: BTreeMap::new(), text })
            }
            Err(error) => panic!("{path}: {error}"),
        }
    }
}

/// An open WebSocket.
pub struct RestWebSocket(WebSocketStream<Stream>);

impl RestWebSocket {
    /// Waits until the connection ends without a close frame.
    ///
    /// # Panics
    ///
    /// Panics if it stays open, or anything but a ping arrives.
    pub async fn assert_breaks(&mut self) {
        let end = async {
            while let Some(Ok(message)) = self.0.next().await {
                assert!(message.is_ping(), "{message:?}");
            }
        };
        timeout(WAIT_TIMEOUT, end).await.expect("the connection to end");
    }

    /// Sends text.
    ///
    /// # Panics
    ///
    /// Panics if the connection is closed.
    pub async fn send(&mut self, text: impl ToString) {
        self.0.send(Message::Text(text.to_string().into())).await.expect("to send a frame");
    }

    /// Returns the JSON of the next text frame.
    ///
    /// # Errors
    ///
    /// Returns the close code if the server closes the connection.
    ///
    /// # Panics
    ///
    /// Panics if nothing arrives in time.
    pub async fn try_next(&mut self) -> Result<Value, u16> {
        loop {
            let message = timeout(WAIT_TIMEOUT, self.0.next()).await.expect("a frame in time");
            match message.expect("a close frame before the end").expect("a complete frame") {
                Message::Text(text) => return Ok(serde_json::from_str(&text).expect("JSON")),
                Message::Close(Some(CloseFrame { code, .. })) => return Err(code.into()),
                Message::Close(None) => return Err(0),
                _ => {}
            }
        }
    }

    /// Returns the JSON of the next text frame.
    ///
    /// # Panics
    ///
    /// Panics if the server closes the connection instead.
    pub async fn next(&mut self) -> Value {
        self.try_next().await.unwrap_or_else(|code| panic!("closed with {code}"))
    }

    /// Asserts that nothing arrives within `duration`.
    ///
    /// # Panics
    ///
    /// Panics if the assertion fails.
    pub async fn assert_silent(&mut self, duration: Duration) {
        if let Ok(next) = timeout(duration, self.0.next()).await {
            panic!("expected no frame, got {next:?}");
        }
    }
}

/// Parses an HTTP response that was read until the connection closed.
fn parse_response(response: &[u8]) -> RestResponse {
    let split = response
        .windows(4)
        .position(|end| end == b"\r\n\r\n")
        .unwrap_or_else(|| panic!("not an HTTP response: {response:?}"));
    let (head, mut body) = (String::from_utf8_lossy(&response[..split]).into_owned(), &response[split + 4..]);
    let mut lines = head.lines();
    let status = lines.next().and_then(|line| line.split(' ').nth(1)?.parse().ok()).expect("a status");
    let headers: BTreeMap<String, String> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let mut decoded = Vec::new();
    if headers.get("transfer-encoding").is_some_and(|encoding| encoding == "chunked") {
        // Each chunk is preceded by its length.
        while let Some(end) = body.windows(2).position(|end| end == b"\r\n") {
            let length = usize::from_str_radix(&String::from_utf8_lossy(&body[..end]), 16).expect("a length");
            body = &body[end + 2..];
            decoded.extend_from_slice(&body[..length]);
            body = &body[(length + 2).min(body.len())..];
        }
    } else {
        decoded.extend_from_slice(body);
    }
    RestResponse { status, headers, text: String::from_utf8_lossy(&decoded).into_owned() }
}
