//! Tells a sender which of its messages were duplicates. KubeMQ's responses have no field for that.

use prost::Message;
use tonic::body::Body;
use tonic::codegen::http::Response;

use super::Call;
use crate::api::Sent;

/// The response header. It has a `1` for each duplicate and a `0` for each other message, up to the last duplicate.
const HEADER: &str = "kubemq-duplicates";
/// How many messages of a batch the header covers. Clients limit the size of headers.
const MAX_REPORTED_MESSAGES: usize = 1024;

/// Returns the response to a send. It has the header only if there is a duplicate.
pub(super) fn respond(call: &Call, Sent { response, duplicates, .. }: Sent<impl Message>) -> Response<Body> {
    let mut response = call.respond(&response);
    if let Some(last) = duplicates.iter().rfind(|index| **index < MAX_REPORTED_MESSAGES) {
        let mark = |index| if duplicates.binary_search(&index).is_ok() { '1' } else { '0' };
        if let Ok(marks) = (0..=*last).map(mark).collect::<String>().parse() {
            response.headers_mut().insert(HEADER, marks);
        }
    }
    response
}
