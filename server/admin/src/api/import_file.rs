//! Importing a file of JSON lines, a part at a time. The dashboard and the command line only send its bytes.

use axum::body::Bytes;
use kubemq_api::{FilePartQuery, FilePartResult, NextFilePart, RejectedLines};
use kubemq_api_codec::import::Importer;
use kubemq_api_codec::lines::{Batch, Cursor, Line, Part};
use kubemq_formats::Enqueue;
use kubemq_gateway::Error;
use kubemq_management::import::{self, Imported};

use super::extract::{ChannelPath, Json, Path, Query};
use super::routes::{Routes, routes};
use super::transfer::{import_problem, importer, read_line};
use super::uploads::check_values;
use super::{Call, Problem};
use crate::describe::broker_kind;

/// What a line may have beyond two bytes for each byte of a body.
const LINE_OVERHEAD_BYTES: usize = 1 << 20;

/// Some bytes of a file of JSON lines.
#[cfg(all(test, feature = "openapi"))]
#[derive(utoipa::ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "it only describes the request's body")]
struct FilePart(Vec<u8>);

pub(super) fn routes() -> Routes {
    routes! {
        post "/channels/{kind}/{name}/import-file" => import_file_part,
    }
}

/// Imports the messages at the start of a part of an exported file, and says which part to send next. If one of them is
/// malformed or names a dead-letter queue without the right to it, none is stored, and the error names its line.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/channels/{kind}/{name}/import-file",
    tag = "messages",
    params(ChannelPath, FilePartQuery),
    request_body(content = inline(FilePart), content_type = "application/octet-stream"),
    security(("token" = ["send"])),
    responses((status = OK, body = FilePartResult, description = "What became of the messages.")),
))]
async fn import_file_part(
    call: Call,
    Path(ChannelPath { kind, name }): Path<ChannelPath>,
    Query(query): Query<FilePartQuery>,
    body: Bytes,
) -> Result<Json<FilePartResult>, Problem> {
    let kind = broker_kind(kind);
    let importer = importer(&call, kind, &name).await?;
    let dry_run = query.dry_run;
    let (batch, messages) = call.blocking("import", move || read(&importer, &query, &body)).await??;

    if let Some((index, queue, error)) = import::first_denied(&call.session, &messages) {
        return Err(Problem::invalid(
            "",
            format!("line {}, dead-letter queue {queue:?}: {error}", batch.numbers[index]),
        ));
    }

    let imported = if dry_run || messages.is_empty() {
        Imported::default()
    } else {
        import::import(&call.session, kind, &name, messages).await?
    };

    let rejected = rejected_lines(&imported.rejected, &batch.numbers);
    let accepted = imported.rejected.first().map(|(first, _)| batch.numbers.len() - first - imported.rejected.len());
    let next = |bytes| NextFilePart { consumed: batch.consumed, bytes, cursor: batch.cursor.to_string() };
    Ok(Json(FilePartResult {
        messages: batch.numbers.len() as u64,
        stored: imported.stored,
        duplicates: imported.duplicates,
        resume_line: rejected.first().map_or(batch.cursor.line, |lines| lines.first),
        accepted_after: accepted.unwrap_or(0) as u64,
        rejected,
        next: batch.next_bytes.map(next),
    }))
}

/// Turns the start of a part into messages to send.
fn read(importer: &Importer, query: &FilePartQuery, bytes: &[u8]) -> Result<(Batch, Vec<Enqueue>), Problem> {
    let not_a_cursor = || Problem::invalid("cursor", "must be that of the previous response's `next`");
    let cursor = query.cursor.as_deref().map(|text| Cursor::parse(text).ok_or_else(not_a_cursor)).transpose()?;

    let part = Part { bytes, cursor, is_last: query.is_last, first_line: query.from_line };
    let max_line_bytes = importer.max_message_bytes.saturating_mul(2).saturating_add(LINE_OVERHEAD_BYTES);
    let mut batch = part.read(importer, max_line_bytes).map_err(|error| Problem::invalid("", error.to_string()))?;

    let mut messages = Vec::with_capacity(batch.numbers.len());
    for (index, line) in batch.messages.drain(..).enumerate() {
        let message = match line {
            Line::Exported(message) => message.map_err(import_problem),
            Line::Other(line) => check_values(line.get().as_bytes()).and_then(|()| read_line(importer, &line)),
        };
        messages.push(message.map_err(|problem| at_line(batch.numbers[index], &problem))?);
    }
    Ok((batch, messages))
}

fn at_line(number: u64, problem: &Problem) -> Problem {
    let detail = problem.detail();
    // The detail starts with the field if it names one, and may otherwise continue the sentence.
    let separator = match detail {
        _ if detail.starts_with('`') => ",",
        _ if detail.starts_with("is ") => "",
        _ => ":",
    };

    Problem::invalid("", format!("line {number}{separator} {detail}"))
}

/// Joins the consecutive messages that have the same error. `numbers` has the line of each message.
fn rejected_lines(rejected: &[(usize, Error)], numbers: &[u64]) -> Vec<RejectedLines> {
    let runs = rejected.chunk_by(|one, next| one.0 + 1 == next.0 && one.1 == next.1);
    let describe = |run: &[(usize, Error)]| {
        let (first, error) = run.first()?;
        let (last, _) = run.last()?;
        Some(RejectedLines { first: *numbers.get(*first)?, last: *numbers.get(*last)?, error: error.to_string() })
    };

    runs.filter_map(describe).collect()
}
