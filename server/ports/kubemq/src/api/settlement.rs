//! Applies the requests of a downstream stream to a transaction, and builds their responses.

use kubemq_broker::{Kind, Outcome};
use kubemq_gateway::settle::{Destination, Held, NamedTransaction};
use kubemq_gateway::{Error, Session};
use kubemq_proto::downstream::UNCOUNTED_CLOSE;
use kubemq_proto::kubemq::{
    QueuesDownstreamRequest, QueuesDownstreamRequestType as Type, QueuesDownstreamResponse as Response,
};
use kubemq_proto::strings::{Rejection, SettleAction};
use kubemq_replica::{Submitted, Unavailable};
use kubemq_status::traffic::Side;

/// The effect of a request on a transaction.
#[derive(Debug)]
pub(super) enum RequestEffect {
    /// The request needs no response.
    NoResponse,
    /// The response lists the unsettled sequences.
    Offsets(Vec<i64>),
    /// The response says whether the transaction is complete, and lists the unsettled sequences.
    Status { complete: bool, offsets: Vec<i64> },
    /// A settlement was submitted, for all requested messages or for those before the first invalid one.
    Settling { settling: Option<Settling>, rejection: Option<Rejection> },
    /// The request was rejected and had no effect.
    Rejected(Rejection),
    /// The request type is not valid here.
    Unknown,
}

/// Returns an empty response with the ids and the type of `request`.
pub(super) fn empty_response(request: &QueuesDownstreamRequest) -> Response {
    Response {
        transaction_id: request.ref_transaction_id.clone(),
        ref_request_id: request.request_id.clone(),
        request_type_data: request.request_type_data,
        ..Response::default()
    }
}

/// Turns `response` into an error response, and counts the rejection.
pub(super) fn error_response(session: &Session, response: Response, rejection: &Rejection) -> Response {
    session.count_rejected(Kind::Queue, Side::Receive);
    Response { is_error: true, error: rejection.to_string(), ..response }
}

/// Authorizes `client` for the queue that `request` moves messages to, if it names one.
pub(super) fn destination<'a>(
    session: &Session,
    client: &str,
    request: &'a QueuesDownstreamRequest,
) -> Result<Option<Destination<'a>>, Error> {
    let to = &request.re_queue_channel;
    (!to.is_empty()).then(|| session.settler().destination(client, to)).transpose()
}

impl RequestEffect {
    /// Returns the pending settlement and the immediate response, if any.
    pub(super) fn into_response(self, session: &Session, response: &Response) -> (Option<Settling>, Option<Response>) {
        let response = response.clone();
        match self {
            Self::NoResponse => (None, None),
            Self::Offsets(active_offsets) => (None, Some(Response { active_offsets, ..response })),
            Self::Status { complete, offsets } => {
                (None, Some(Response { transaction_complete: complete, active_offsets: offsets, ..response }))
            }
            Self::Settling { settling, rejection } => {
                (settling, rejection.map(|rejection| error_response(session, response, &rejection)))
            }
            Self::Rejected(rejection) => (None, Some(error_response(session, response, &rejection))),
            Self::Unknown => {
                let response = Response { request_type_data: Type::PollRequestTypeUnknown.into(), ..response };
                (None, Some(error_response(session, response, &Rejection::UnknownRequest)))
            }
        }
    }
}

/// A settlement that waits for its commit.
#[derive(Debug)]
pub(super) struct Settling {
    settling: kubemq_gateway::settle::Settling,
    action: SettleAction,
}

/// Executes one request. Clients can observe the order of the checks.
pub(super) fn apply(
    session: &Session,
    transaction: NamedTransaction,
    request: &QueuesDownstreamRequest,
    to: Option<Destination<'_>>,
) -> RequestEffect {
    let range = Some(request.sequence_range.as_slice());
    match Type::try_from(request.request_type_data) {
        Ok(Type::CloseByClient)
            if request.metadata.contains_key(UNCOUNTED_CLOSE) || session.caller.stop.is_raised() =>
        {
            transaction.release();
            RequestEffect::NoResponse
        }
        Ok(Type::CloseByClient) => transaction.close().map_or(RequestEffect::NoResponse, |settling| {
            let settling = Some(Settling { settling, action: SettleAction::Nack });
            RequestEffect::Settling { settling, rejection: None }
        }),
        Ok(Type::ActiveOffsets) if transaction.has_timed_out() => RequestEffect::Offsets(Vec::new()),
        Ok(Type::ActiveOffsets) => {
            offsets(&transaction).map_or(RequestEffect::Rejected(Rejection::ClosedOffsets), RequestEffect::Offsets)
        }
        Ok(Type::TransactionStatus) => {
            let offsets = offsets(&transaction);
            RequestEffect::Status { complete: offsets.is_none(), offsets: offsets.unwrap_or_default() }
        }
        Ok(Type::AckAll) => settle(session, transaction, SettleAction::Ack, None, None),
        Ok(Type::AckRange) => settle(session, transaction, SettleAction::Ack, range, None),
        Ok(Type::NAckAll) => settle(session, transaction, SettleAction::Nack, None, None),
        Ok(Type::NAckRange) => settle(session, transaction, SettleAction::Nack, range, None),
        Ok(Type::ReQueueAll) => settle(session, transaction, SettleAction::Requeue, None, to),
        Ok(Type::ReQueueRange) => settle(session, transaction, SettleAction::Requeue, range, to),
        Ok(Type::PollRequestTypeUnknown | Type::Get | Type::CloseByServer) | Err(_) => RequestEffect::Unknown,
    }
}

/// Returns the unsettled sequences, or `None` if the transaction is closed.
fn offsets(transaction: &NamedTransaction) -> Option<Vec<i64>> {
    Some(transaction.unsettled()?.into_iter().map(|sequence| i64::try_from(sequence).unwrap_or(i64::MAX)).collect())
}

/// Settles all messages, or the listed sequences up to the first invalid one.
fn settle(
    session: &Session,
    transaction: NamedTransaction,
    action: SettleAction,
    range: Option<&[i64]>,
    to: Option<Destination<'_>>,
) -> RequestEffect {
    let mut rejection = None;
    let settling = transaction.settle(session, |held| {
        let invalid_name = to.zip(held.as_deref()).and_then(|(to, held)| to.check(held.channel()).err());
        if let Some(error @ Error::Postponement(_)) = invalid_name
            && let (sequences, _) = select(held.as_deref(), SettleAction::Nack, range, None)
            && let Some(&first) = sequences.first()
        {
            let submitted = held?.nack_unpostponed(&sequences, &error);
            rejection = Some(Rejection::RequeueFailed(first, Box::new(error.into())));
            return Some((sequences, submitted));
        }

        let sequences;
        (sequences, rejection) = select(held.as_deref(), action, range, to);
        if sequences.is_empty() {
            return None;
        }

        let held = held?;
        let submitted = match action {
            SettleAction::Ack => held.ack(&sequences),
            SettleAction::Nack => held.nack(&sequences),
            SettleAction::Requeue => held.requeue(&sequences, to?),
        };
        Some((sequences, submitted))
    });

    match (settling, rejection) {
        (None, Some(rejection)) => RequestEffect::Rejected(rejection),
        (settling, rejection) => {
            RequestEffect::Settling { settling: settling.map(|settling| Settling { settling, action }), rejection }
        }
    }
}

/// Returns the sequences to settle, and the error for the rest of the request. A closed transaction has no `held`.
fn select(
    held: Option<&Held>,
    action: SettleAction,
    range: Option<&[i64]>,
    to: Option<Destination<'_>>,
) -> (Vec<u64>, Option<Rejection>) {
    let reject_all = |rejection| (Vec::new(), Some(rejection));
    let Some(held) = held else {
        // KubeMQ's error for `ReQueueAll` names the wrong action, but clients match on that text.
        let named = if action == SettleAction::Requeue && range.is_none() { SettleAction::Ack } else { action };
        return reject_all(Rejection::ClosedTransaction(named));
    };
    if action == SettleAction::Requeue && to.is_none() {
        return reject_all(Rejection::EmptyDestination);
    }

    let destination = to.and_then(|to| to.check(held.channel()).err()).map(Rejection::from);
    match range {
        Some([]) => reject_all(Rejection::EmptyRange(action)),
        Some(range) => pick(held, action, range, destination),
        None => match (held.unsettled().next(), destination) {
            (Some(first), Some(rejection)) => reject_all(Rejection::RequeueFailed(first, Box::new(rejection))),
            _ => (held.unsettled().collect(), None),
        },
    }
}

/// Returns the listed sequences up to the first that cannot be settled, and why it cannot.
fn pick(
    held: &Held,
    action: SettleAction,
    range: &[i64],
    destination: Option<Rejection>,
) -> (Vec<u64>, Option<Rejection>) {
    let mut sequences = Vec::with_capacity(range.len());
    let mut picked = std::collections::BTreeSet::new();

    for sequence in range {
        let valid =
            u64::try_from(*sequence).ok().filter(|sequence| held.holds(*sequence) && !picked.contains(sequence));
        let Some(valid) = valid else {
            let rejection = match action {
                SettleAction::Ack | SettleAction::Requeue => Rejection::InvalidAckSequence(*sequence),
                SettleAction::Nack => Rejection::InvalidNackSequence(*sequence),
            };
            return (sequences, Some(rejection));
        };
        if let Some(rejection) = destination {
            return (sequences, Some(Rejection::RequeueFailed(valid, Box::new(rejection))));
        }

        // A single sequence cannot repeat, which saves the set's allocation in the common case.
        if range.len() > 1 {
            picked.insert(valid);
        }
        sequences.push(valid);
    }
    (sequences, None)
}

impl Settling {
    /// Returns the future of the outcomes.
    pub(super) fn submitted(&mut self) -> &mut Submitted {
        &mut self.settling.submitted
    }

    /// Applies the outcomes. Returns the error for the client, if the settlement failed.
    pub(super) fn finish(self, session: &Session, outcomes: Result<Vec<Outcome>, Unavailable>) -> Option<Rejection> {
        // The sequence appears only in the text of the error.
        let first = self.settling.sequences().first().copied().unwrap_or_default();
        let reason = Rejection::from(self.settling.finish(session, outcomes).err()?);

        Some(match self.action {
            SettleAction::Ack => reason,
            SettleAction::Nack => Rejection::NackFailed(first, Box::new(reason)),
            SettleAction::Requeue => Rejection::RequeueFailed(first, Box::new(reason)),
        })
    }
}

#[cfg(test)]
mod tests {
    use kubemq_node::testing::start;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_closed_transaction_reports_an_error_that_depends_on_the_request_type() {
        let node = start(&MemoryDisk::default()).await;
        let mut transactions = node.session().settler().transactions();
        transactions.open("t", "c".to_owned(), None, kubemq_runtime::Instant::default());
        let rows: [(Type, Option<Rejection>); 9] = [
            (Type::AckAll, Some(Rejection::ClosedTransaction(SettleAction::Ack))),
            (Type::AckRange, Some(Rejection::ClosedTransaction(SettleAction::Ack))),
            (Type::NAckAll, Some(Rejection::ClosedTransaction(SettleAction::Nack))),
            (Type::NAckRange, Some(Rejection::ClosedTransaction(SettleAction::Nack))),
            (Type::ReQueueAll, Some(Rejection::ClosedTransaction(SettleAction::Ack))),
            (Type::ReQueueRange, Some(Rejection::ClosedTransaction(SettleAction::Requeue))),
            (Type::ActiveOffsets, Some(Rejection::ClosedOffsets)),
            (Type::CloseByClient, None),
            (Type::CloseByServer, None),
        ];
        for (kind, expected) in rows {
            let request = QueuesDownstreamRequest { request_type_data: kind.into(), ..Default::default() };
            let effect = apply(&node.session(), transactions.find("t", "").expect("known"), &request, None);
            match expected {
                Some(rejection) => assert!(
                    matches!(&effect, RequestEffect::Rejected(found) if *found == rejection),
                    "{kind:?}: {effect:?}"
                ),
                None => assert!(
                    matches!(effect, RequestEffect::NoResponse | RequestEffect::Unknown),
                    "{kind:?}: {effect:?}"
                ),
            }
        }
        let status =
            QueuesDownstreamRequest { request_type_data: Type::TransactionStatus.into(), ..Default::default() };
        let effect = apply(&node.session(), transactions.find("t", "").expect("known"), &status, None);
        assert!(matches!(effect, RequestEffect::Status { complete: true, offsets } if offsets.is_empty()));
        node.stop().await;
    }
}
