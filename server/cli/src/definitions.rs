//! What the commands for rules, schedules and bindings have in common.

use std::collections::BTreeMap;

use kubemq_api::{BindingOrigin, DefinitionAction, DefinitionChange, FieldChange};
use kubemq_cli_text::escape;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::management::{Management, Method, RequestError, encode};
use crate::output::{self, Failure};

/// The settings of a rule or a quota, by name.
pub(crate) type Spec = BTreeMap<String, Value>;

/// Describes the deletion of a definition that a file shadows.
pub const ONLY_SHADOWED: &str = "only its unused definition; the one in a file stays";

/// One rule, schedule or binding of a broker. It need not exist. Each method fails as [`Management::get`] does.
pub struct Definition<'a> {
    broker: &'a Management,
    path: String,
}

impl<'a> Definition<'a> {
    /// Names a definition in a list of the API, such as `schedules` or `rules/queues`.
    #[must_use]
    pub fn new(broker: &'a Management, list: &str, name: &str) -> Self {
        Self { broker, path: format!("/api/v1/{list}/{}", encode(name)) }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self) -> Result<T, RequestError> {
        self.broker.get(&self.path).await
    }

    /// Returns the default if it does not exist.
    pub(crate) async fn get_or_default<T: DeserializeOwned + Default>(&self) -> Result<T, RequestError> {
        match self.get().await {
            Err(RequestError::Rejected(problem)) if problem.status == 404 => Ok(T::default()),
            found => found,
        }
    }

    /// Prints it as JSON.
    pub async fn show(&self) -> Result<(), Failure> {
        Ok(output::show(self.broker.output(), &self.get::<Value>().await?)?)
    }

    /// Creates or replaces it.
    pub async fn put<T: DeserializeOwned>(&self, body: &impl Serialize, mode: Mode) -> Result<T, RequestError> {
        self.change(Method::PUT, body, mode).await
    }

    /// Deletes it, and returns it as it was.
    pub async fn delete<T: DeserializeOwned>(&self, mode: Mode) -> Result<T, RequestError> {
        self.change(Method::DELETE, &json!({}), mode).await
    }

    /// Requests an action, such as `pause`.
    pub async fn post<T: DeserializeOwned>(&self, action: &str, body: &impl Serialize) -> Result<T, RequestError> {
        self.broker.send(Method::POST, &format!("{}/{action}", self.path), body).await
    }

    async fn change<T: DeserializeOwned>(
        &self,
        method: Method,
        body: &impl Serialize,
        mode: Mode,
    ) -> Result<T, RequestError> {
        self.broker.send_if(method, &format!("{}?dryRun={}", self.path, mode.is_dry_run), body, mode.revision).await
    }
}

/// How a change is made.
#[derive(Clone, Copy, Debug)]
pub struct Mode {
    /// Whether the broker only checks it.
    pub is_dry_run: bool,
    /// The revision that the definition must still have, where 0 means that it must not exist.
    pub revision: Option<u64>,
}

impl Mode {
    /// Only checks the change.
    pub const DRY_RUN: Self = Self { is_dry_run: true, revision: None };

    /// Makes the change, provided that the definition still has this revision if there is one.
    #[must_use]
    pub fn at(revision: Option<u64>) -> Self {
        Self { is_dry_run: false, revision }
    }
}

/// Formats a change as a heading, and one line for each field.
#[must_use]
pub fn format_change(change: &DefinitionChange) -> String {
    let sign = match change.action {
        DefinitionAction::Create => '+',
        DefinitionAction::Update => '~',
        DefinitionAction::Delete => '-',
    };

    let mut lines = vec![format!("{sign} {} {}", change.kind.name(), change.name)];
    for FieldChange { path, before, after } in &change.fields {
        let line = match (before, after) {
            (Some(before), Some(after)) => format!("    ~ {path}: {before} -> {after}"),
            (Some(before), None) => format!("    - {path}: {before}"),
            (None, after) => format!("    + {path}: {}", after.as_deref().unwrap_or_default()),
        };
        lines.push(escape::one_line(&line).into_owned());
    }
    lines.join("\n")
}

/// Returns the `SOURCE` column of a list.
pub(crate) fn source(origin: BindingOrigin, is_shadowed: bool) -> &'static str {
    match origin {
        BindingOrigin::Api => "api",
        BindingOrigin::File if is_shadowed => "file (shadows api)",
        BindingOrigin::File => "file",
    }
}

/// Parses the value of a setting that is a list, with or without JSON's brackets and quotes.
pub(crate) fn parse_list(text: &str) -> Value {
    text.trim_matches(['[', ']']).split(',').map(|item| item.trim().trim_matches('"')).collect()
}

/// Returns what happens to a definition with this revision when `spec` replaces `before`, and its settings afterward.
pub(crate) fn describe_change(revision: Option<u64>, before: &Spec, spec: &Spec) -> (&'static str, String) {
    let change = match revision {
        None => "created",
        Some(_) if spec.is_empty() => "deleted",
        Some(_) if spec == before => "unchanged",
        Some(_) => "changed",
    };
    let settings = if spec.is_empty() { "it has no settings left".to_owned() } else { format_spec(spec) };

    (change, settings)
}

/// Formats settings as the arguments of `set`.
pub(crate) fn format_spec(spec: &Spec) -> String {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Array(names) => names.iter().filter_map(Value::as_str).collect::<Vec<&str>>().join(","),
        other => other.to_string(),
    };
    let mut words = Vec::new();
    for (name, value) in spec {
        match value.as_object().filter(|parts| !parts.is_empty()) {
            Some(parts) => words.extend(parts.iter().map(|(part, value)| format!("{name}.{part}={}", text(value)))),
            None => words.push(format!("{name}={}", text(value))),
        }
    }
    words.join(" ")
}
