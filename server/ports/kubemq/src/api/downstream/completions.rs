//! Tells a client which of its transactions are complete. kubemq-go 1.9 keeps a poll's messages in memory until then.
//!
//! KubeMQ sends no such notice, and a client that ignores request ids would take it for the response to a poll. So only
//! Go clients get it, and only for polls whose request id is a UUID, as in that SDK. A notice waits for the client's next
//! poll, because the SDK fails calls such as `Close` on a complete transaction.

use std::collections::VecDeque;

use kubemq_proto::kubemq::{QueuesDownstreamRequestType as Type, QueuesDownstreamResponse as Response};

/// How many transactions are checked at each poll. A poll opens at most one, so the complete ones do not pile up.
const CHECKS_PER_POLL: usize = 4;

/// The ids of the transactions that the client has had no notice for.
#[derive(Default)]
pub(super) struct Completions(VecDeque<String>);

impl Completions {
    /// Remembers the transaction that the response to a poll opens.
    pub(super) fn track(&mut self, response: &Response) {
        let is_uuid = response.ref_request_id.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
        if is_uuid {
            self.0.push_back(response.transaction_id.clone());
        }
    }

    /// Returns the notices to send after the response to a poll.
    pub(super) fn take_notices(&mut self, is_complete: impl Fn(&str) -> bool) -> Vec<Response> {
        let mut notices = Vec::new();

        for _ in 0..self.0.len().min(CHECKS_PER_POLL) {
            match self.0.pop_front_if(|id| is_complete(id)) {
                Some(transaction_id) => notices.push(Response {
                    transaction_id,
                    request_type_data: Type::TransactionStatus.into(),
                    transaction_complete: true,
                    ..Response::default()
                }),
                None => self.0.rotate_left(1),
            }
        }
        notices
    }
}
