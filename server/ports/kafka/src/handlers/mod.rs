//! One function for each API. They only translate: the session decides.
//!
//! A request that names an item several times gets it once wherever the item's response can be large.

mod cluster;
mod configs;
mod epochs;
mod extra_brokers;
mod fetch;
mod groups;
mod library;
mod metadata;
mod offsets;
pub(crate) mod produce;
mod producers;
pub(crate) mod remote;
mod topics;
mod transactions;
mod unsupported;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_gateway::Session;
use kubemq_replica::response_budget::MemoryReservation;
use parking_lot::Mutex;

pub(crate) use self::library::Library;
use crate::batch::Compressor;
use crate::protocol::codec::Field;
use crate::protocol::messages::{
    ApiVersion, ApiVersionsResponse, DescribeClientQuotasResponse, ListPartitionReassignmentsResponse,
};
use crate::protocol::{Api, Header, Request};
use crate::session::types::{Address, Cluster, TopicPartition};
use crate::session::{Kafka, KafkaSession};
use crate::shared::PortState;

/// What the requests of one authenticated connection are served with.
pub(crate) struct Context<'a> {
    pub port: &'a PortState,
    pub session: Session,
    pub kafka: KafkaSession,
    pub client_id: String,
    /// The address of this node, for this client.
    pub(crate) own_address: Address,
    pub(crate) library: Library,
    pub(crate) compressor: Arc<Mutex<Compressor>>,
}

impl Context<'_> {
    fn cluster(&self) -> Cluster {
        self.kafka.metadata().cluster(&self.own_address)
    }

    /// Logs a rejection at a limited rate. Many clients do not show the message of an error.
    fn warn(&self, reason: &str, topic: Option<&str>) {
        if let Some(requests) = self.port.admit_warning(reason) {
            let cut = |text: &str| text[..text.floor_char_boundary(MAX_LOGGED_BYTES)].to_owned();
            let client = cut(self.session.caller.identity.client().unwrap_or(&self.client_id));
            tracing::warn!(
                client,
                channel = topic.map(cut),
                reason,
                requests,
                "rejected the request of a Kafka client"
            );
        }
    }
}

/// The max length of a client id or topic in the log.
const MAX_LOGGED_BYTES: usize = 256;

/// An encoded response, without its length.
#[derive(Default)]
pub(crate) struct Response {
    pub pieces: Vec<Bytes>,
    /// The memory that the records of a fetch have reserved.
    pub memory: MemoryReservation,
}

impl Response {
    pub(crate) fn new(header: &Header, body: &impl Field) -> Self {
        Self { pieces: header.encode_response(body), memory: MemoryReservation::default() }
    }
}

/// Returns the supported versions. They do not depend on the protocol level, because a client that learns of a feature from
/// one node uses it on its older connections too.
pub(crate) fn api_versions(kafka: &Kafka, error_code: i16) -> ApiVersionsResponse {
    let describe = |&api: &Api| ApiVersion {
        api_key: api as i16,
        // librdkafka compresses only if version 0 is advertised, although it never uses it. Kafka 4 does the same.
        min_version: if api == Api::Produce { 0 } else { *api.versions().start() },
        max_version: *api.versions().end(),
    };
    let features = kafka.supports_transaction_epochs().then(transactions::version_2);

    ApiVersionsResponse { error_code, api_keys: Api::ALL.iter().map(describe).collect(), features }
}

/// Serves a request that runs alone. Returns `None` if its response cannot express the failure, so that the connection
/// must be closed.
pub(crate) async fn handle(context: &Context<'_>, header: &Header, request: Request) -> Option<Response> {
    let kafka = &context.kafka;
    let version = header.version;
    macro_rules! respond {
        ($handling:expr) => {
            Response::new(header, &Box::pin($handling).await)
        };
    }
    Some(match request {
        Request::Fetch(request) => Box::pin(fetch::fetch(context, header, request)).await?,
        Request::ListOffsets(request) => respond!(fetch::list_offsets(kafka, request)),
        Request::OffsetForLeaderEpoch(request) => respond!(epochs::ends(kafka, request)),
        Request::InitProducerId(request) => respond!(transactions::init_producer_id(context, version, request)),
        Request::AddPartitionsToTxn(request) => respond!(transactions::add_partitions(context, version, request)),
        Request::AddOffsetsToTxn(request) => respond!(transactions::add_offsets(context, version, request)),
        Request::TxnOffsetCommit(request) => respond!(transactions::commit_offsets(context, version, request)),
        Request::EndTxn(request) => respond!(transactions::end(context, version, request)),
        Request::ListTransactions(request) => respond!(transactions::list(kafka, request)),
        Request::DescribeTransactions(request) => respond!(transactions::describe(kafka, request)),
        Request::DescribeProducers(request) => respond!(producers::describe(kafka, request)),
        Request::Metadata(request) => {
            Response::new(header, &Box::pin(metadata::metadata(context, version, request)).await?)
        }
        Request::FindCoordinator(request) => Response::new(header, &metadata::find_coordinator(context, request)),
        Request::JoinGroup(request) => respond!(groups::join(context, version, request)),
        Request::SyncGroup(request) => respond!(groups::sync(context, request)),
        Request::Heartbeat(request) => respond!(groups::heartbeat(kafka, request)),
        Request::LeaveGroup(request) => respond!(groups::leave(kafka, version, request)),
        Request::DescribeGroups(request) => respond!(groups::describe(kafka, request)),
        Request::ListGroups(request) => respond!(groups::list(kafka, request)),
        Request::DeleteGroups(request) => respond!(groups::delete(kafka, request)),
        Request::OffsetCommit(request) => respond!(offsets::commit(kafka, request)),
        Request::OffsetFetch(request) => respond!(offsets::fetch(kafka, version, request)),
        Request::OffsetDelete(request) => respond!(offsets::delete(kafka, request)),
        Request::CreateTopics(request) => respond!(topics::create(context, request)),
        Request::DeleteTopics(request) => respond!(topics::delete(kafka, request)),
        Request::CreatePartitions(request) => respond!(topics::create_partitions(kafka, request)),
        Request::DeleteRecords(request) => respond!(topics::delete_records(kafka, request)),
        Request::DescribeConfigs(request) => respond!(configs::describe(context, request)),
        Request::AlterConfigs(request) => respond!(configs::replace(kafka, request)),
        Request::IncrementalAlterConfigs(request) => respond!(configs::edit(kafka, request)),
        Request::DescribeCluster(request) => Response::new(header, &cluster::describe(context, &request)),
        Request::DescribeLogDirs(request) => Response::new(header, &cluster::log_dirs(kafka, request).await),
        Request::DescribeAcls(_) => Response::new(header, &unsupported::describe_acls()),
        Request::CreateAcls(request) => Response::new(header, &unsupported::create_acls(&request)),
        Request::DeleteAcls(request) => Response::new(header, &unsupported::delete_acls(&request)),
        Request::DescribeClientQuotas(_) => Response::new(header, &DescribeClientQuotasResponse::default()),
        Request::DescribeUserScramCredentials(request) => {
            Response::new(header, &unsupported::describe_scram_users(request))
        }
        Request::AlterUserScramCredentials(request) => Response::new(header, &unsupported::alter_scram_users(request)),
        Request::AlterClientQuotas(request) => Response::new(header, &unsupported::alter_quotas(request)),
        Request::ListPartitionReassignments(_) => Response::new(header, &ListPartitionReassignmentsResponse::default()),
        Request::AlterPartitionReassignments(request) => Response::new(header, &unsupported::reassign(request)),
        Request::ElectLeaders(request) => respond!(unsupported::elect_leaders(kafka, request)),
        Request::ConsumerGroupHeartbeat(_) => Response::new(header, &unsupported::consumer_heartbeat(context)),
        // The connection serves these itself.
        Request::Produce(_) | Request::ApiVersions(_) | Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {
            return None;
        }
    })
}

/// Names a partition. A request can name very many under one long topic name, so the name is cut just after the length
/// at which it becomes invalid.
fn partition(topic: &str, partition: i32) -> TopicPartition {
    let topic = &topic[..topic.ceil_char_boundary(kubemq_proto::validate::MAX_NAME_BYTES + 1)];
    TopicPartition { topic: topic.to_owned(), partition }
}

/// Keeps the first of the items that have the same key.
fn remove_repeats<T, K: Ord>(items: &mut Vec<T>, key: impl Fn(&T) -> K) {
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.insert(key(item)));
}
