//! Producer ids and transactions.

use std::collections::BTreeSet;

use super::groups::identity;
use super::offsets::topic_errors;
use super::{Context, partition, remove_repeats};
use crate::errors;
use crate::protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddedPartitionResult, AddedTopicResult, DescribeTransactionsRequest, DescribeTransactionsResponse,
    DescribedTransaction, EndTxnRequest, EndTxnResponse, Features, FinalizedFeature, InitProducerIdRequest,
    InitProducerIdResponse, ListTransactionsRequest, ListTransactionsResponse, ListedTransaction, SupportedFeature,
    TransactionTopic, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use crate::session::KafkaSession;
use crate::session::types::{
    CommittedOffset, ErrorCode, KafkaError, KafkaResult, Membership, TransactionDescription, TransactionalProducer,
};

/// The first versions whose clients know `PRODUCER_FENCED`: of InitProducerId, and of the other requests.
const INIT_FENCED_VERSION: i16 = 4;
const FENCED_VERSION: i16 = 2;

/// The first version of EndTxn and of TxnOffsetCommit whose clients follow transaction version 2.
const EPOCH_PER_TRANSACTION_VERSION: i16 = 5;
/// The feature by which clients choose the transaction version.
const VERSION_FEATURE: &str = "transaction.version";

/// The states that a filter may name.
const KAFKA_STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// Returns the features that make clients use transaction version 2 (KIP-890).
pub(super) fn version_2() -> Features {
    let name = || VERSION_FEATURE.to_owned();

    Features {
        // Java clients before 3.9 fail at a minimum of 0.
        supported: vec![SupportedFeature { name: name(), min_version: 1, max_version: 2 }],
        finalized_epoch: 1,
        finalized: vec![FinalizedFeature { name: name(), max_version_level: 2, min_version_level: 2 }],
    }
}

/// Returns the error code of a result. These responses have no message, so it logs the errors that need a change.
fn code<T>(context: &Context<'_>, result: &KafkaResult<T>, knows_fenced: bool) -> i16 {
    let Err(KafkaError { code, message }) = result else { return errors::NONE };

    match code {
        ErrorCode::InvalidProducerEpoch if knows_fenced => return errors::PRODUCER_FENCED,
        ErrorCode::TransactionalIdAuthorizationFailed
        | ErrorCode::InvalidTransactionTimeout
        | ErrorCode::InvalidRequest
        | ErrorCode::PolicyViolation => context.warn(message, None),
        _ => {}
    }
    code.number()
}

pub(super) async fn init_producer_id(
    context: &Context<'_>,
    version: i16,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    // Some clients send an empty id instead of none.
    let result = match request.transactional_id.filter(|name| !name.is_empty()) {
        None => context
            .kafka
            .producer()
            .new_producer_id()
            .await
            .map(|id| TransactionalProducer { id, ..Default::default() }),
        Some(name) => {
            let stated = TransactionalProducer { name, id: request.producer_id, epoch: request.producer_epoch };
            let max_timeout = context.port.options.max_transaction_timeout;
            context.kafka.transactions().init_transactions(&stated, request.transaction_timeout_ms, max_timeout).await
        }
    };

    let error_code = code(context, &result, version >= INIT_FENCED_VERSION);
    match result {
        Ok(new) => InitProducerIdResponse { producer_id: new.id, producer_epoch: new.epoch, ..Default::default() },
        Err(_) => InitProducerIdResponse { error_code, producer_epoch: -1, ..Default::default() },
    }
}

pub(super) async fn add_partitions(
    context: &Context<'_>,
    version: i16,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let producer = TransactionalProducer {
        name: request.v3_and_below_transactional_id,
        id: request.v3_and_below_producer_id,
        epoch: request.v3_and_below_producer_epoch,
    };
    let topics = request.v3_and_below_topics;
    let wanted = topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| partition(&topic.name, *index)));
    let wanted: Vec<_> = wanted.collect();

    let mut results = context.kafka.transactions().add_partitions(&producer, &wanted).await.into_iter();

    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().zip(&mut results).map(|(partition_index, result)| {
            let partition_error_code = code(context, &result, version >= FENCED_VERSION);
            AddedPartitionResult { partition_index, partition_error_code }
        });
        AddedTopicResult { name: topic.name, results_by_partition: partitions.collect() }
    });
    AddPartitionsToTxnResponse { throttle_time_ms: 0, results_by_topic_v3_and_below: topics.collect() }
}

pub(super) async fn add_offsets(
    context: &Context<'_>,
    version: i16,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let AddOffsetsToTxnRequest { transactional_id: name, producer_id: id, producer_epoch: epoch, group_id } = request;
    let result = context.kafka.transactions().add_group(&TransactionalProducer { name, id, epoch }, &group_id).await;

    AddOffsetsToTxnResponse { throttle_time_ms: 0, error_code: code(context, &result, version >= FENCED_VERSION) }
}

pub(super) async fn end(context: &Context<'_>, version: i16, request: EndTxnRequest) -> EndTxnResponse {
    let EndTxnRequest { transactional_id: name, producer_id: id, producer_epoch: epoch, committed } = request;
    let producer = TransactionalProducer { name, id, epoch };
    let transactions = context.kafka.transactions();

    let result = if version >= EPOCH_PER_TRANSACTION_VERSION {
        transactions.end_epoch(&producer, committed).await
    } else {
        transactions.end_transaction(&producer, committed).await.map(|()| None)
    };

    let response =
        EndTxnResponse { error_code: code(context, &result, version >= FENCED_VERSION), ..Default::default() };
    match result {
        Ok(Some(next)) => EndTxnResponse { producer_id: next.id, producer_epoch: next.epoch, ..response },
        _ => response,
    }
}

pub(super) async fn commit_offsets(
    context: &Context<'_>,
    version: i16,
    mut request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let offsets = request.topics.iter_mut().flat_map(|topic| {
        topic.partitions.iter_mut().map(|commit| CommittedOffset {
            at: partition(&topic.name, commit.partition_index),
            offset: commit.committed_offset,
            metadata: commit.committed_metadata.take().unwrap_or_default(),
        })
    });
    let offsets: Vec<_> = offsets.collect();
    let producer = TransactionalProducer {
        name: request.transactional_id,
        id: request.producer_id,
        epoch: request.producer_epoch,
    };
    let member = identity(request.member_id, request.group_instance_id);
    let membership = Membership { group: request.group_id, generation: request.generation_id, member };

    // From this version on, clients send no AddOffsetsToTxn.
    let added = if version >= EPOCH_PER_TRANSACTION_VERSION {
        context.kafka.transactions().add_group(&producer, &membership.group).await
    } else {
        Ok(())
    };
    let results = match added {
        Ok(()) => context.kafka.offsets().commit_in_transaction(&producer, membership, offsets).await,
        Err(error) => vec![Err(error); offsets.len()],
    };
    let mut results = results.into_iter().inspect(|result| {
        code(context, result, false);
    });

    let topics = request.topics.into_iter().map(|topic| {
        topic_errors(topic.name, topic.partitions.iter().map(|commit| commit.partition_index), &mut results)
    });
    TxnOffsetCommitResponse { throttle_time_ms: 0, topics: topics.collect() }
}

pub(super) async fn list(session: &KafkaSession, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let states: BTreeSet<String> = request.state_filters.into_iter().collect();
    let producers: BTreeSet<i64> = request.producer_id_filters.into_iter().collect();
    let min_age_ms = u64::try_from(request.duration_filter).ok();
    let matches = |it: &TransactionDescription| {
        (states.is_empty() || states.contains(it.phase.name()))
            && (producers.is_empty() || producers.contains(&it.producer.id))
            && min_age_ms.is_none_or(|min| it.age_ms > Some(min))
    };

    let result = session.transactions().list_transactions().await;
    let error_code = errors::code(&result);

    let listed = result.unwrap_or_default().into_iter().filter(matches).map(|it| ListedTransaction {
        transactional_id: it.producer.name,
        producer_id: it.producer.id,
        transaction_state: it.phase.name().to_owned(),
    });
    ListTransactionsResponse {
        throttle_time_ms: 0,
        error_code,
        unknown_state_filters: states.iter().filter(|state| !KAFKA_STATES.contains(&state.as_str())).cloned().collect(),
        transaction_states: listed.collect(),
    }
}

pub(super) async fn describe(
    session: &KafkaSession,
    mut request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    remove_repeats(&mut request.transactional_ids, String::clone);
    let results = session.transactions().describe_transactions(&request.transactional_ids).await;

    let states = request.transactional_ids.into_iter().zip(results).map(|(transactional_id, result)| match result {
        Ok(description) => described(description),
        Err(error) => DescribedTransaction { error_code: error.code.number(), transactional_id, ..Default::default() },
    });
    DescribeTransactionsResponse { throttle_time_ms: 0, transaction_states: states.collect() }
}

fn described(description: TransactionDescription) -> DescribedTransaction {
    let topics = description.partitions.chunk_by(|one, next| one.topic == next.topic).map(|all| TransactionTopic {
        topic: all[0].topic.clone(),
        partitions: all.iter().map(|at| at.partition).collect(),
    });

    DescribedTransaction {
        error_code: errors::NONE,
        transactional_id: description.producer.name,
        transaction_state: description.phase.name().to_owned(),
        transaction_timeout_ms: description.timeout_ms.cast_signed(),
        transaction_start_time_ms: description.began_at.unwrap_or(-1),
        producer_id: description.producer.id,
        producer_epoch: description.producer.epoch,
        topics: topics.collect(),
    }
}
