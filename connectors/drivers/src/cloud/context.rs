//! What the credential providers may use: the environment, files, programs and token endpoints.

use std::process::Stdio;
use std::time::Duration;

use axum::http::{Request, Response};
use bytes::Bytes;
use kubemq_connectors::Failure;
use kubemq_runtime::chain;
use reqsign::{CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, OsEnv};
use reqwest::Client;

use crate::http;

/// Timeout for a request to a token endpoint, and for a program that prints credentials.
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Returns the context of this process.
pub(crate) fn system() -> Result<Context, Failure> {
    let system = System(http::build(http::client(TIMEOUT))?);
    let context = Context::new().with_env(OsEnv).with_file_read(system.clone());
    Ok(context.with_command_execute(system.clone()).with_http_send(system))
}

/// Converts the error of a provider. No message is at fault for it.
pub(super) fn failure(cloud: &str, error: &Error) -> Failure {
    let cause = super::excerpt(&chain(error).to_string());
    Failure::unavailable(format_args!("cannot get credentials for {cloud}: {cause}"))
}

#[derive(Clone, Debug)]
struct System(Client);

fn unexpected(error: impl std::fmt::Display) -> Error {
    Error::unexpected(error.to_string())
}

impl FileRead for System {
    async fn file_read(&self, path: &str) -> reqsign::Result<Vec<u8>> {
        let path = path.to_owned();
        let read = tokio::task::spawn_blocking(move || std::fs::read(path)).await.map_err(unexpected)?;
        // Providers look at the source to tell a missing file from an unreadable one.
        read.map_err(|error| Error::unexpected("cannot read the file").with_source(error))
    }
}

impl HttpSend for System {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign::Result<Response<Bytes>> {
        let request = reqwest::Request::try_from(request).map_err(|error| unexpected(error.without_url()))?;
        let response = self.0.execute(request).await.map_err(|error| unexpected(http::transport_failure(error)))?;
        let status = response.status();
        let headers = response.headers().clone();
        let body = http::read(response, MAX_RESPONSE_BYTES).await.map_err(unexpected)?;
        let mut response = Response::new(body.ok_or_else(|| unexpected("the response is too large"))?);
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        Ok(response)
    }
}

impl CommandExecute for System {
    async fn command_execute<'a>(&'a self, program: &'a str, args: &'a [&'a str]) -> reqsign::Result<CommandOutput> {
        let mut command = tokio::process::Command::new(program);
        let output = command.args(args).stdin(Stdio::null()).kill_on_drop(true).output();
        let output = tokio::time::timeout(TIMEOUT, output).await.map_err(unexpected)?.map_err(unexpected)?;
        Ok(CommandOutput { status: output.status.code().unwrap_or(-1), stdout: output.stdout, stderr: output.stderr })
    }
}

/// A stand-in for token endpoints. It opens no socket.
#[cfg(test)]
pub(super) mod fake {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use reqsign::StaticEnv;

    use super::*;

    #[derive(Clone, Debug, Default)]
    pub(in crate::cloud) struct Issuer {
        /// The URL and body of each request.
        pub(in crate::cloud) requests: Arc<Mutex<Vec<String>>>,
        /// The body of the responses; `None` for status 503.
        pub(in crate::cloud) response: Arc<Mutex<Option<String>>>,
    }

    impl Issuer {
        /// Returns a context with only these variables, in which each file contains `file`.
        pub(in crate::cloud) fn context(&self, variables: &[(&str, &str)], file: &'static str) -> Context {
            let envs = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            let environment = StaticEnv { home_dir: Some("/home/test".into()), envs };
            Context::new().with_env(environment).with_file_read(File(file)).with_http_send(self.clone())
        }
    }

    impl HttpSend for Issuer {
        async fn http_send(&self, request: Request<Bytes>) -> reqsign::Result<Response<Bytes>> {
            self.requests.lock().push(format!("{} {}", request.uri(), String::from_utf8_lossy(request.body())));
            let body = self.response.lock().clone();
            let status = if body.is_some() { 200 } else { 503 };
            Ok(Response::builder().status(status).body(body.unwrap_or_default().into()).unwrap())
        }
    }

    #[derive(Debug)]
    struct File(&'static str);

    impl FileRead for File {
        async fn file_read(&self, _: &str) -> reqsign::Result<Vec<u8>> {
            Ok(self.0.into())
        }
    }
}
