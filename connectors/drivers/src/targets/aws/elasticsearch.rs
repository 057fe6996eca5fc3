//! Amazon OpenSearch Service, which takes requests that are signed with AWS credentials.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::{
    Failure, Field, KindInfo, Operation, Request, Response, Settings, Target, TargetKind, Values, field_list,
};
use reqwest::{Client, Method, Url};

use crate::cloud::aws::{Credentials, Signer, credentials};
use crate::cloud::operations::operation;
use crate::targets::{elasticsearch, keys, tombstone};
use crate::{cloud, http};

/// The `aws.elasticsearch` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "aws.elasticsearch",
        about: "Sends signed requests to Amazon OpenSearch Service.",
        fields: &field_list![
            REGION,
            ..credentials::FIELDS,
            SERVICE.default("es"),
            Field::list("urls", "the URLs of the domains; a request may name no other").required(),
            Field::text("index", "the index for every message; it needs `region` and `key`"),
            keys::KEY,
            keys::METHOD,
            tombstone::DELETE,
            Field::text("ca_cert", "CA certificates for verifying the server, in PEM, in addition to the system's"),
            cloud::TIMEOUT,
        ],
        tested_with: "a stand-in: an HTTP server that checks signatures",
        notes: "With `index` and `key`, it stores messages as `stores.elasticsearch` does. Otherwise each request \
             holds a URL, and a sender that waits gets the response with its `status_code`, also for an error that is \
             not transient. A repeated `POST` without an id stores a duplicate.",
        example: "region: eu-west-1\naws_key: AKIAEXAMPLE\naws_secret_key: secret\n\
             urls: https://search-shop.eu-west-1.es.amazonaws.com\nindex: orders\nkey: \"{message_id}\"",
        api_restriction: crate::cloud::aws::api_restriction,
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| async move { create(&settings) }.boxed(),
};

const REGION: Field = Field::text("region", "the domain's region");
const SERVICE: Field = Field::choice("service", &["es", "aoss"], "`aoss` for OpenSearch Serverless");
const REQUEST: &[Field] = &[
    Field::text("endpoint", "the full URL").required(),
    Field::text("json", "the body; defaults to `data`"),
    REGION,
    SERVICE,
];

const OPERATIONS: &[Operation] = &[
    operation("GET", "sends a request with this HTTP method", REQUEST),
    operation("POST", "the same", REQUEST),
    operation("PUT", "the same", REQUEST),
    operation("DELETE", "the same", REQUEST),
    operation("OPTIONS", "the same", REQUEST),
];

fn create(settings: &Settings) -> Result<Box<dyn Target>, Failure> {
    let values = &settings.values;
    let credentials = Credentials::read(values, values.text(REGION.name))?;
    if values.has("index") || values.has(keys::KEY.name) || tombstone::deletes(values) {
        let signer = Signer::new(credentials, values.text(SERVICE.name), values.text(REGION.name))?;
        return elasticsearch::signed(settings, signer);
    }
    let urls = values.list("urls").into_iter().map(|url| cloud::parse_url("urls", url)).collect::<Result<_, _>>()?;
    Ok(Box::new(Domains { client: elasticsearch::client(values)?, credentials, urls, values: values.clone() }))
}

struct Domains {
    client: Client,
    credentials: Credentials,
    urls: Vec<Url>,
    values: Values,
}

#[async_trait]
impl Target for Domains {
    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let (method, values) = request.operation(OPERATIONS, &[])?;
        let url = cloud::parse_url("endpoint", values.text("endpoint"))?;
        if !self.urls.iter().any(|allowed| allowed.origin() == url.origin()) {
            return Err(Failure::permanent("`endpoint` is not an allowed domain; add it to the binding's `urls`"));
        }
        let either = |name: &str| values.optional(name).unwrap_or_else(|| self.values.text(name)).to_owned();
        let signer = Signer::new(self.credentials.clone(), &either(SERVICE.name), &either(REGION.name))?;
        let body = values.optional("json").map_or_else(|| request.data.clone(), |json| Bytes::from(json.to_owned()));
        let method = Method::from_bytes(method.as_bytes()).map_err(Failure::permanent)?;
        let mut call = cloud::request(method, url, &[("content-type", "application/json")], body)?;
        signer.sign(&mut call).await?;
        let reply = cloud::send(&self.client, call).await?;
        let is_waiting = request.message.is_awaited;
        match http::check(reply.status, &reply.headers, &reply.body, is_waiting) {
            // This is how the service rejects credentials.
            Err(failure) if reply.status == reqwest::StatusCode::FORBIDDEN => {
                return Err(Failure::setup(failure).with_advice("check the credentials and the domain's access policy"));
            }
            result => result?,
        }
        Ok(Response::with_data(reply.body)
            .with_metadata("result", "ok")
            .with_metadata("status_code", reply.status.as_u16()))
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.credentials.get().await?;
        // Requests for the other domains do not need one that is down.
        let mut result = Ok(());
        for url in &self.urls {
            let request = cloud::request(Method::HEAD, url.clone(), &[], Bytes::new())?;
            result = cloud::send(&self.client, request).await.map(drop);
            if result.is_ok() {
                break;
            }
        }
        result
    }
}
