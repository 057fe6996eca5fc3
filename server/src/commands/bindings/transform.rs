//! `kubemq bindings transform`: shows what a transform makes of a sample message.

use std::path::PathBuf;
use std::process::ExitCode;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kubemq_api::{TransformMessage, TransformResult, TransformTest};
use kubemq_bindings::sample;
use kubemq_cli::client::Connection;
use kubemq_cli::output::{self, CommandOutcome, Failure, Format};
use kubemq_cli::{management, parse_tag, read_body};
use kubemq_connectors::Binding;
use kubemq_connectors::transform::Transform;
use serde_json::json;
use serde_json::value::RawValue;

use super::named;
use crate::config::bindings::Bindings as Configured;
use crate::config::flags;

#[derive(Debug, clap::Args)]
pub(super) struct TransformArguments {
    /// The sample's body: text, @FILE to read a file, or - to read standard input
    body: String,
    /// Run this jq program; needs no broker
    #[arg(long, required_unless_present = "binding", conflicts_with = "binding", allow_hyphen_values = true)]
    program: Option<String>,
    /// Run the transform of this binding of the broker
    #[arg(long, value_name = "NAME")]
    binding: Option<String>,
    /// Take the binding from this bindings file instead; needs no broker
    #[arg(long, requires = "binding", conflicts_with = "program", value_parser = kubemq_cli::flags::path())]
    file: Option<PathBuf>,
    /// The sample's id [default: sample]
    #[arg(long)]
    id: Option<String>,
    /// The sample's channel [default: that of the binding's source]
    #[arg(long)]
    channel: Option<String>,
    /// The sample's metadata
    #[arg(long, default_value = "", hide_default_value = true)]
    metadata: String,
    /// Add a tag to the sample (can be repeated)
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
}

impl TransformArguments {
    pub(super) fn run(&self, connection: Connection) -> ExitCode {
        let format = connection.output;
        let body = match read_body(&self.body) {
            Ok(body) => body,
            Err(failure) => return output::finish(Err(failure)),
        };
        let result = match (&self.binding, &self.file) {
            (None, _) => self.run_program(body),
            (Some(name), Some(file)) => match Configured::from_file(file) {
                Ok(bindings) => self.run_binding(name, &bindings.all, body),
                Err(invalid) => return flags::reject(&invalid, format),
            },
            (Some(name), None) => {
                let message = TransformMessage { body_base64: Some(STANDARD.encode(body)), ..self.sample() };
                let test = TransformTest { message, transform: None };
                return management::run(connection, async |broker| {
                    show(named(name, broker).post("transform", &test).await?, format)
                });
            }
        };
        output::finish(result.and_then(|result| show(result, format)))
    }

    fn sample(&self) -> TransformMessage {
        TransformMessage {
            id: self.id.clone(),
            channel: self.channel.clone(),
            metadata: self.metadata.clone(),
            tags: self.tags.iter().cloned().collect(),
            ..TransformMessage::default()
        }
    }

    fn run_program(&self, body: Bytes) -> Result<TransformResult, Failure> {
        let transform = Transform::compile(self.program.as_deref().unwrap_or_default())
            .map_err(|error| Failure::Failed(error.to_string()))?;
        output::warn_of(transform.warnings());
        Ok(sample::result(transform.run_blocking(&sample::message(self.sample(), body, None))))
    }

    fn run_binding(&self, name: &str, all: &[Binding], body: Bytes) -> Result<TransformResult, Failure> {
        let binding = all.iter().find(|binding| &*binding.name == name);
        let binding = binding.ok_or_else(|| Failure::Failed(format!("the file has no binding `{name}`")))?;
        let transform = binding.transform.as_ref();
        let transform = transform.ok_or_else(|| Failure::Failed(format!("the binding `{name}` has no `transform`")))?;
        output::warn_of(transform.warnings());
        Ok(sample::result(transform.run_blocking(&sample::message(self.sample(), body, Some(binding)))))
    }
}

fn show(result: TransformResult, format: Format) -> Result<CommandOutcome, Failure> {
    if format == Format::Json {
        output::json(&result)?;
    } else {
        result.outputs.iter().try_for_each(|message| output::line(line(message)))?;
    }
    if let Some(error) = result.error {
        return Err(Failure::Failed(error));
    }
    if result.count == 0 {
        output::note(format_args!("there is no output, so the message would be dropped"));
    } else if result.count > result.outputs.len() as u64 {
        output::note(format_args!("these are the first {} of {} outputs", result.outputs.len(), result.count));
    }
    Ok(CommandOutcome::Done)
}

/// Returns an output in the form in which a program sees a message. A JSON body keeps the digits of its numbers.
fn line(TransformMessage { id, channel, metadata, tags, body, body_base64 }: &TransformMessage) -> String {
    let head = json!({"id": id, "channel": channel, "metadata": metadata, "tags": tags}).to_string();
    let body = match body {
        Some(text) => match serde_json::from_str::<&RawValue>(text) {
            Ok(json) => format!("\"body\":{}", json.get().replace(['\r', '\n'], " ")),
            Err(_) => format!("\"body\":{}", json!(text)),
        },
        None => format!("\"bodyBase64\":{}", json!(body_base64)),
    };
    format!("{},{body}}}", &head[..head.len() - 1])
}
