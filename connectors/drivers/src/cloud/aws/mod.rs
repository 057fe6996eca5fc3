//! A thin client for the AWS services. Inputs and outputs are JSON, whatever the protocol of the service.

pub(crate) mod attributes;
pub(crate) mod credentials;
pub(crate) mod errors;
mod identity;
pub(crate) mod partition;
mod role;
mod signer;

use std::time::Duration;

use bytes::Bytes;
use kubemq_connectors::{Failure, Field, Response, Values};
use reqwest::{Method, StatusCode, Url};
use serde_json::{Value, json};

pub(crate) use self::credentials::Credentials;
pub(crate) use self::identity::api_restriction;
pub(crate) use self::signer::Signer;
use super::batch::Results;
use super::{Reply, xml};
use crate::cloud::cause::Scope;
use crate::http;

pub(crate) const REGION: Field = Field::text("region", "the region").required().example("eu-west-1");
pub(crate) const ENDPOINT: Field = Field::text(
    "endpoint",
    "the service's URL; defaults to `AWS_ENDPOINT_URL`, and then to Amazon's in the region. In a binding from the API \
     it needs `aws_key`",
);

/// What the catalog says about the emulator.
pub(crate) const MOTO: &str = "an emulator: moto 5.2";

/// How a service encodes its calls.
#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    /// JSON of this version, with the action after this prefix in a header.
    Json(&'static str, &'static str),
    /// A form for this version of the API, and an XML response.
    Query(&'static str),
}

/// SQS, which is a source as well as a target.
pub(crate) const SQS: Protocol = Protocol::Json("1.0", "AmazonSQS");

pub(crate) struct Client {
    http: reqwest::Client,
    pub(crate) endpoint: Url,
    signer: Signer,
}

impl Client {
    /// Creates a client for the service with this signing name. `wait` is how long the service may hold a call.
    pub(crate) fn new(service: &str, values: &Values, wait: Duration) -> Result<Self, Failure> {
        let region = values.text(REGION.name);
        let signer = Signer::new(Credentials::read(values, region)?, service, region)?;
        Self::at(values.optional(ENDPOINT.name), signer, values.seconds(super::TIMEOUT.name) + wait)
    }

    fn at(endpoint: Option<&str>, signer: Signer, timeout: Duration) -> Result<Self, Failure> {
        let endpoint = endpoint.map(str::to_owned);
        let endpoint = endpoint.or_else(|| std::env::var("AWS_ENDPOINT_URL").ok().filter(|url| !url.is_empty()));
        let endpoint = endpoint.unwrap_or_else(|| format!("https://{}", signer.host()));
        let http = http::build(http::client(timeout))?;
        Ok(Self { http, endpoint: super::parse_url(ENDPOINT.name, &endpoint)?, signer })
    }

    /// Signs and sends a request, and returns the response if it is a success.
    pub(crate) async fn send(&self, mut request: reqwest::Request, scope: Scope) -> Result<Reply, Failure> {
        self.signer.sign(&mut request).await?;
        let reply = super::send(&self.http, request).await?;
        if reply.status.is_success() { Ok(reply) } else { Err(errors::failure(&reply, scope)) }
    }

    /// Calls an action. Members of the input that are `null` are omitted.
    pub(crate) async fn call(
        &self,
        protocol: Protocol,
        action: &str,
        mut input: Value,
        scope: Scope,
    ) -> Result<Value, Failure> {
        let post = |headers: &[(&str, &str)], body: String| {
            super::request(Method::POST, self.endpoint.clone(), headers, Bytes::from(body))
        };
        remove_nulls(&mut input);
        match protocol {
            Protocol::Json(version, prefix) => {
                let format = format!("application/x-amz-json-{version}");
                let target = format!("{prefix}.{action}");
                let request = post(&[("content-type", &format), ("x-amz-target", &target)], input.to_string())?;
                self.send(request, scope).await?.json()
            }
            Protocol::Query(version) => {
                let mut form = format!("Action={action}&Version={version}");
                push_form(&mut form, "", &input);
                let request = post(&[("content-type", "application/x-www-form-urlencoded")], form)?;
                let mut document = xml::to_json(&self.send(request, scope).await?.body)?;
                let result = document.get_mut(format!("{action}Result")).filter(|result| result.is_object());
                Ok(result.map_or_else(|| json!({}), Value::take))
            }
        }
    }
}

/// Numbers the entries of a batch call of SQS or SNS.
pub(crate) fn numbered(entries: impl IntoIterator<Item = Value>) -> Value {
    let number = |(index, mut entry): (usize, Value)| {
        entry["Id"] = index.to_string().into();
        entry
    };
    entries.into_iter().enumerate().map(number).collect()
}

/// Returns the results of entries that were [`numbered`].
pub(crate) fn results_by_number(output: &Value, count: usize, scope: Scope) -> Results {
    let result = |index: usize| {
        let id = index.to_string();
        let find = |list: &str| output[list].as_array()?.iter().find(|entry| entry["Id"] == id.as_str());
        match (find("Successful"), find("Failed")) {
            (Some(entry), _) => Ok(Response::done().with_metadata("event_id", text(&entry["MessageId"]))),
            (None, Some(entry)) => Err(entry_failure(&entry["Code"], &entry["Message"], scope)),
            (None, None) => Err(super::invalid_response("an entry has no result")),
        }
    };
    (0..count).map(result).collect()
}

/// Converts the error of one entry of a batch.
pub(crate) fn entry_failure(code: &Value, message: &Value, scope: Scope) -> Failure {
    let description = format!("{}: {}", text(code), super::excerpt(text(message)));
    errors::classify(StatusCode::BAD_REQUEST, text(code), description, scope)
}

/// Returns a string of an output, or an empty one.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Appends a value to a form. The items of a list are called `member`, unless its name has a dot, as `Tags.Tag` does.
fn push_form(form: &mut String, name: &str, value: &Value) {
    match value {
        Value::Object(members) => {
            for (key, member) in members {
                let suffix = if member.is_array() && !key.contains('.') { ".member" } else { "" };
                push_form(form, format!("{name}.{key}{suffix}").trim_start_matches('.'), member);
            }
        }
        Value::Array(items) => {
            items.iter().zip(1_usize..).for_each(|(item, number)| push_form(form, &format!("{name}.{number}"), item));
        }
        scalar => {
            let text = scalar.as_str().map_or_else(|| scalar.to_string(), str::to_owned);
            form.push_str(&format!("&{}={}", http::percent_encode(name), http::percent_encode(&text)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::FailureClass;

    #[test]
    fn a_form_names_nested_values() {
        let mut form = String::new();
        push_form(&mut form, "", &json!({"Data": [{"Name": "a&b", "Values": [1.5]}], "Tags.Tag": [{"Key": "k"}]}));
        assert_eq!(form, "&Data.member.1.Name=a%26b&Data.member.1.Values.member.1=1.5&Tags.Tag.1.Key=k");
    }

    #[test]
    fn each_entry_gets_its_own_result() {
        let output = json!({
            "Successful": [{"Id": "2", "MessageId": "m"}],
            "Failed": [{"Id": "1", "Code": "InternalError"}, {"Id": "0", "Code": "InvalidMessageContents"}],
        });
        let results = results_by_number(&output, 4, Scope::Binding);
        let classes: Vec<_> = results.iter().map(|result| result.as_ref().err().map(Failure::class)).collect();
        let unavailable = Some(FailureClass::Unavailable);
        assert_eq!(classes, [Some(FailureClass::Permanent), unavailable, None, unavailable]);
    }
}
