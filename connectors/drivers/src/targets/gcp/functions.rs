//! Google Cloud Functions.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::content::Content;
use kubemq_connectors::target::DEFAULT_MAX_DURATION;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Target, TargetKind, Values,
};
use parking_lot::Mutex;
use reqwest::{Method, StatusCode, Url};
use serde_json::{Value, json};

use crate::cloud::cause::{Cause, Scope};
use crate::cloud::gcp::identity::IdTokens;
use crate::cloud::gcp::rest::Client;
use crate::cloud::{self, gcp};
use crate::http;

/// The `gcp.cloudfunctions` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.cloudfunctions",
        about: "Calls Google Cloud Functions.",
        fields: &[
            Field::text("project_id", "the project; required unless `url` is set").aliases(&["project"]),
            gcp::CREDENTIALS,
            gcp::ENDPOINT,
            Field::text("name", "the function for all messages, with placeholders; if unset, each request names one"),
            Field::text("location", "its region, unless a request names one"),
            Field::flag("location_match", "whether to search all regions for a function without `location`")
                .default("true"),
            Field::text("url", "instead of `name`: the function's URL, which then needs no lookup"),
            cloud::TIMEOUT,
        ],
        tested_with: "a stand-in: an HTTP server that follows Google's API reference",
        notes: "The body is posted to the function's URL with an ID token, so the service account needs the invoker \
             role. It also needs `cloudfunctions.functions.get` to look up a name, and `.list` to search for it. The \
             credentials must be a service account key, or those of the pod or instance. The function's status counts \
             as for the `http` target. A first-generation function without a URL is run with Google's `call` method, \
             which has a low quota. A repeated request runs the function again.",
        example: "project_id: shop\nname: resize\nlocation: europe-west1",
        ..KindInfo::DEFAULTS
    },
    operations: &[Operation {
        name: "",
        about: "calls a function with `data`, and returns its response in `data` and `result`, and `execution_id`",
        fields: REQUEST,
    }],
    connect: |settings| async move { Ok(Box::new(Functions::new(settings.values)?) as Box<dyn Target>) }.boxed(),
};

const REQUEST: &[Field] = &[
    Field::text("name", "the function").required(),
    Field::text("project", "its project; defaults to the binding's"),
    Field::text("location", "its region"),
];

/// How many functions are remembered.
const MAX_FUNCTIONS: usize = 256;

/// How a function is called.
#[derive(Clone)]
enum Trigger {
    Http(Url),
    /// It has only this resource name.
    Event(String),
}

struct Functions {
    client: Client,
    tokens: IdTokens,
    values: Values,
    name: Option<Template>,
    url: Option<Url>,
    scope: Scope,
    /// The functions by project, location and name.
    known: Mutex<BTreeMap<[String; 3], Trigger>>,
}

impl Functions {
    fn new(values: Values) -> Result<Self, Failure> {
        let url = values.optional("url").map(|url| cloud::parse_url("url", url)).transpose()?;
        match (&url, values.has("name"), values.has("project_id")) {
            (Some(_), true, _) => return Err(Failure::permanent("set either `name` or `url`, not both")),
            (None, _, false) => return Err(Failure::permanent("`project_id` is missing: the project")),
            _ => {}
        }
        Ok(Self {
            client: Client::new("cloudfunctions", &values)?,
            tokens: IdTokens::read(&values)?,
            name: values.optional("name").map(Template::parse).transpose()?,
            url,
            scope: Scope::of(&values, &["name"]),
            known: Mutex::default(),
            values,
        })
    }

    /// Returns the project, the location and the name of a request's function.
    fn function(&self, request: &Request) -> Result<[String; 3], Failure> {
        let project = self.values.text("project_id");
        let location = self.values.text("location");
        if let Some(name) = &self.name {
            return Ok([project.to_owned(), location.to_owned(), name.render(&request.message, str::to_owned)?]);
        }
        let given = request.values(&[REQUEST])?;
        let project = given.optional("project").unwrap_or(project);
        let location = given.optional("location").unwrap_or(location);
        Ok([project, location, given.text("name")].map(str::to_owned))
    }

    fn not_found(&self, text: &str) -> Failure {
        Cause::Missing.failure(self.scope, text.to_owned())
    }

    async fn look_up(&self, [project, location, name]: &[String; 3]) -> Result<Trigger, Failure> {
        let function = if !location.is_empty() {
            let path = ["v2", "projects", project, "locations", location, "functions", name];
            self.client.json(Method::GET, &path, &[], String::new(), self.scope).await?
        } else if self.values.flag("location_match") {
            let path = ["v2", "projects", project, "locations", "-", "functions"];
            let mut all = self.client.list(&path, "functions", self.scope).await?;
            all.retain(|function| text(&function["name"]).rsplit('/').next() == Some(name));
            match <[Value; 1]>::try_from(all) {
                Ok([function]) => function,
                Err(all) if all.is_empty() => return Err(self.not_found("no location found for function")),
                Err(_) => return Err(self.not_found("several regions have this function; set `location`")),
            }
        } else {
            return Err(self.not_found("`location` is missing, and `location_match` is off"));
        };
        match function["serviceConfig"]["uri"].as_str().filter(|url| !url.is_empty()) {
            Some(url) => cloud::parse_url("uri", url).map(Trigger::Http).map_err(cloud::invalid_response),
            None => Ok(Trigger::Event(text(&function["name"]).to_owned())),
        }
    }

    /// Returns the function's status, and its response or failure.
    async fn post(&self, url: &Url, request: &Request) -> Result<(StatusCode, Result<Response, Failure>), Failure> {
        let data = &request.data;
        let token = self.tokens.get(url).await?.map(|token| format!("Bearer {token}"));
        let mut headers = vec![("content-type", http::content_type(data))];
        headers.extend(Content::of(&request.message, data).headers());
        headers.extend(token.as_deref().map(|token| ("authorization", token)));
        let reply =
            cloud::send(&self.client.http, cloud::request(Method::POST, url.clone(), &headers, data.clone())?).await?;
        let id = reply.header("function-execution-id").unwrap_or_default();
        let checked = http::check(reply.status, &reply.headers, &reply.body, false);
        Ok((reply.status, checked.map(|()| response(reply.body.clone(), id))))
    }

    async fn call(&self, name: &str, data: &Bytes) -> Result<Response, Failure> {
        let data = std::str::from_utf8(data).map_err(|_| Failure::permanent("the body is not valid UTF-8"))?;
        let mut url = cloud::join(
            &self.client.access.endpoint,
            &["v1"].into_iter().chain(name.split('/')).collect::<Vec<_>>(),
            &[],
        )?;
        url.set_path(&format!("{}:call", url.path()));
        let headers = [("content-type", "application/json")];
        let body = json!({"data": data}).to_string();
        let request = cloud::request(Method::POST, url, &headers, body.into())?;
        let output = self.client.send(request, self.scope).await?.json()?;
        match text(&output["error"]) {
            "" => Ok(response(text(&output["result"]).to_owned().into(), text(&output["executionId"]))),
            error => Err(Failure::retryable(format_args!("the function failed: {}", cloud::excerpt(error)))),
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn response(body: Bytes, execution_id: &str) -> Response {
    let result = String::from_utf8_lossy(&body).into_owned();
    Response::with_data(body).with_metadata("result", result).with_metadata("execution_id", execution_id)
}

#[async_trait]
impl Target for Functions {
    fn input_format(&self) -> InputFormat {
        if self.name.is_some() || self.url.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        if let Some(url) = &self.url {
            return self.post(url, &request).await?.1;
        }
        let function = self.function(&request)?;
        let known = self.known.lock().get(&function).cloned();
        let trigger = match known {
            Some(trigger) => trigger,
            None => self.look_up(&function).await?,
        };
        let (is_there, result) = match &trigger {
            Trigger::Http(url) => match self.post(url, &request).await {
                Ok((status, result)) => (status != StatusCode::NOT_FOUND, result),
                Err(failure) => (false, Err(failure)),
            },
            Trigger::Event(name) => {
                let result = self.call(name, &request.data).await;
                (result.is_ok(), result)
            }
        };
        // A function that is deployed again may get another URL.
        let mut known = self.known.lock();
        known.remove(&function);
        if is_there {
            if known.len() >= MAX_FUNCTIONS {
                known.pop_first();
            }
            known.insert(function, trigger);
        }
        result
    }

    fn max_duration(&self) -> Duration {
        DEFAULT_MAX_DURATION.max(2 * self.values.seconds(cloud::TIMEOUT.name))
    }

    async fn probe(&self) -> Result<(), Failure> {
        // Any request to the function would run it.
        if let Some(url) = &self.url {
            return self.tokens.get(url).await.map(drop);
        }
        let path = ["v2", "projects", self.values.text("project_id"), "locations"];
        cloud::probed(self.client.json(Method::GET, &path, &[("pageSize", "1")], String::new(), Scope::Probe).await)
    }
}
