//! Invokes OpenFaaS functions.

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::content::Content;
use kubemq_connectors::{Failure, Field, InputFormat, KindInfo, Request, Response, Settings, Target, TargetKind};
use reqwest::header::HeaderMap;
use reqwest::{Client, Method, Url};

use super::http::statuses::{self, Statuses};
use crate::http;

/// The `serverless.openfaas` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "serverless.openfaas",
        about: "Invokes OpenFaaS functions.",
        fields: &[
            Field::text("gateway", "the gateway URL").required().example("http://localhost:8080"),
            Field::text("username", "the gateway user name").required().example("admin"),
            Field::text("password", "the gateway password").required().secret().example("secret"),
            TOPIC.example("function/resize"),
            Field::number("timeout_seconds", 1, 3600, "call timeout in seconds").default("60"),
            Field::number("max_answer_bytes", 1, 104_857_600, "maximum size of a response body that is read")
                .default("16777216"),
            statuses::SUCCESS,
            statuses::RETRYABLE,
            statuses::PERMANENT,
        ],
        tested_with: "a stand-in: an HTTP server that mimics the gateway",
        notes: "With `topic`, each message is the input to that function. Otherwise the sender names the function in \
             the request's `topic`. A call to `async-function/NAME` is confirmed once the gateway has queued it. An \
             interrupted call is retried although it may have been executed.",
        example: "gateway: http://localhost:8080\nusername: admin\npassword: secret\ntopic: function/resize",
        ..KindInfo::DEFAULTS
    },
    operations: &[],
    connect: |settings| async move { Ok(Box::new(OpenFaas::new(&settings)?) as Box<dyn Target>) }.boxed(),
};

const TOPIC: Field = Field::text("topic", "the function, as `function/NAME` or `async-function/NAME`");

struct OpenFaas {
    client: Client,
    gateway: Url,
    login: (String, String),
    topic: Option<String>,
    max_response_bytes: usize,
    statuses: Statuses,
}

impl OpenFaas {
    fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        // Without a trailing slash, joining would replace the last path segment.
        let gateway = format!("{}/", values.text("gateway").trim_end_matches('/'));
        let gateway = Url::parse(&gateway).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        Ok(Self {
            client: http::build(http::client(values.seconds("timeout_seconds")))?,
            gateway: gateway
                .ok_or_else(|| Failure::permanent("`gateway` is not a valid URL such as http://localhost:8080"))?,
            login: (values.text("username").to_owned(), values.text("password").to_owned()),
            topic: values.optional("topic").map(str::to_owned),
            max_response_bytes: values.count("max_answer_bytes"),
            statuses: Statuses::read(values)?,
        })
    }

    /// Returns a function's URL, which must be under the gateway's.
    fn function(&self, topic: &str) -> Result<Url, Failure> {
        let path = topic.trim_start_matches('/');
        let url = self.gateway.join(&format!("./{path}")).ok();
        url.filter(|url| url.path().len() > self.gateway.path().len() && url.path().starts_with(self.gateway.path()))
            .ok_or_else(|| {
                Failure::permanent(format_args!("`topic: {topic}` does not name a function; use function/NAME"))
            })
    }
}

#[async_trait]
impl Target for OpenFaas {
    fn input_format(&self) -> InputFormat {
        if self.topic.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let url = match &self.topic {
            Some(topic) => self.function(topic)?,
            None => self.function(request.values(&[&[TOPIC.required()]])?.text("topic"))?,
        };
        let sender_reads_response = request.message.is_awaited;
        let mut headers = HeaderMap::new();
        http::add(&mut headers, Content::of(&request.message, &request.data).headers())?;
        http::set_content_type(&mut headers, &request.data);
        let call = http::request(&self.client, Method::POST, url, headers, request.data);
        let response =
            call.basic_auth(&self.login.0, Some(&self.login.1)).send().await.map_err(http::transport_failure)?;
        let reply = http::Reply::read(response, self.max_response_bytes).await?;
        self.statuses.check(&reply, sender_reads_response)?;
        let status = reply.status;
        match reply.body {
            Some(body) => Ok(Response::with_data(body).with_metadata("status", status.as_u16())),
            None if sender_reads_response => Err(Failure::permanent(format_args!(
                "the response is larger than `max_answer_bytes: {}`",
                self.max_response_bytes
            ))),
            None => Ok(Response::done().with_metadata("status", status.as_u16())),
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        let health_url = self.gateway.join("healthz").map_err(Failure::permanent)?;
        self.client.get(health_url).send().await.map(drop).map_err(http::transport_failure)
    }
}
