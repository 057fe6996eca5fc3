//! Converts between the API's form of a sample message or its outputs, and the binding engine's.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kubemq_api::{TransformMessage, TransformResult};
use kubemq_connectors::binding::SourceType;
use kubemq_connectors::{Binding, Failure, Message, transform};

/// Maximum number of outputs that are shown for a sample.
const MAX_SHOWN_OUTPUTS: usize = 100;
/// Maximum size of those outputs.
const MAX_SHOWN_BYTES: usize = 4 << 20;

/// Returns the message for a sample whose body is already decoded.
#[must_use]
pub fn message(sample: TransformMessage, body: Bytes, binding: Option<&Binding>) -> Message {
    let source = binding.and_then(|binding| binding.sources.first());
    let source = source.filter(|source| matches!(source.kind, SourceType::Channel(_)));
    let channel = sample.channel.or_else(|| source.map(|source| source.values.text("channel").to_owned()));
    Message {
        id: sample.id.unwrap_or_else(|| "sample".to_owned()),
        channel: channel.unwrap_or_default(),
        metadata: sample.metadata,
        tags: sample.tags,
        body,
        ..Message::default()
    }
}

/// Returns what the API shows of the outputs for a sample.
#[must_use]
pub fn result(outputs: Result<Vec<Message>, Failure>) -> TransformResult {
    let outputs = match outputs {
        Ok(outputs) => outputs,
        Err(failure) => return TransformResult { error: Some(failure.to_string()), ..TransformResult::default() },
    };
    let mut bytes = 0;
    let fits = |output: &Message| {
        bytes += transform::size(output);
        bytes <= MAX_SHOWN_BYTES
    };
    TransformResult {
        count: outputs.len() as u64,
        outputs: outputs.into_iter().take(MAX_SHOWN_OUTPUTS).take_while(fits).map(shown).collect(),
        error: None,
    }
}

fn shown(output: Message) -> TransformMessage {
    let text = std::str::from_utf8(&output.body).ok().map(str::to_owned);
    TransformMessage {
        id: Some(output.id),
        channel: Some(output.output_channel.unwrap_or(output.channel)),
        metadata: output.metadata,
        tags: output.tags,
        body_base64: text.is_none().then(|| STANDARD.encode(&output.body)),
        body: text,
    }
}
