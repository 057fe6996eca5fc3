//! Blocking calls of librdkafka's admin API. `rdkafka` has only DescribeConfigs and the older calls for groups, and drops
//! the errors of each topic or group from their results.
//!
//! The library copies the arguments of a request. Everything in a response belongs to its event, so it is copied before
//! the event is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CString, c_int};
use std::marker::PhantomData;

use kubemq_connectors::Failure;
use rdkafka::bindings as sys;
use rdkafka::bindings::rd_kafka_ConfigSource_t::RD_KAFKA_CONFIG_SOURCE_DYNAMIC_TOPIC_CONFIG as SET_ON_TOPIC;
use rdkafka::bindings::rd_kafka_IsolationLevel_t::RD_KAFKA_ISOLATION_LEVEL_READ_COMMITTED as READ_COMMITTED;
use rdkafka::bindings::rd_kafka_IsolationLevel_t::RD_KAFKA_ISOLATION_LEVEL_READ_UNCOMMITTED as READ_UNCOMMITTED;
use rdkafka::bindings::rd_kafka_consumer_group_state_t as GroupState;
use rdkafka::bindings::rd_kafka_consumer_group_type_t::RD_KAFKA_CONSUMER_GROUP_TYPE_CONSUMER as CONSUMER_PROTOCOL;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};

use super::{Owned, nullable_slice, text};
use crate::inspector::{Commit, Commits, Group, TopicConfig};

/// The library's own timeout comes first, and has the better message.
const RESPONSE_TIMEOUT_MS: c_int = 20_000;

/// Which offset of a partition to read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    Start,
    Stable,
    End,
}

/// What Kafka reports about a topic.
pub(crate) struct TopicDescription {
    pub(crate) name: String,
    pub(crate) code: Code,
    /// Before version 2.8, Kafka has no topic ids.
    pub(crate) id: Option<String>,
    pub(crate) partitions: usize,
    /// The leader of each partition that has one.
    pub(crate) leaders: BTreeMap<i32, i32>,
}

/// The options of one request, and the queue for its response.
struct Request<'a> {
    client: *mut sys::rd_kafka_t,
    options: Owned<sys::rd_kafka_AdminOptions_t>,
    queue: Owned<sys::rd_kafka_queue_t>,
    borrowed_client: PhantomData<&'a ()>,
}

impl<'a> Request<'a> {
    fn new(client: &'a BaseConsumer<impl ConsumerContext>) -> Self {
        let client = client.client().native_ptr();

        // SAFETY: the client is alive, and neither call fails for these arguments.
        unsafe {
            let options = sys::rd_kafka_AdminOptions_new(client, sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ANY);
            Self {
                client,
                options: Owned::new(options, sys::rd_kafka_AdminOptions_destroy),
                queue: Owned::new(sys::rd_kafka_queue_new(client), sys::rd_kafka_queue_destroy),
                borrowed_client: PhantomData,
            }
        }
    }

    /// Waits for the event, which is also the result of the request's type.
    fn response(&self, subject: &str) -> Result<Owned<sys::rd_kafka_event_t>, Failure> {
        // SAFETY: the queue is alive, and the event is read only if there is one.
        unsafe {
            let event = sys::rd_kafka_queue_poll(self.queue.pointer, RESPONSE_TIMEOUT_MS);
            let event = Owned::new(event, sys::rd_kafka_event_destroy).non_null();
            let event = event.ok_or_else(|| unreadable(subject, Code::OperationTimedOut))?;

            let cause = text(sys::rd_kafka_event_error_string(event.pointer));
            match Code::from(sys::rd_kafka_event_error(event.pointer)) {
                Code::NoError => Ok(event),
                code => Err(unreadable(subject, format_args!("{code}: {cause}"))),
            }
        }
    }
}

pub(crate) fn describe_topics(
    client: &BaseConsumer<impl ConsumerContext>,
    names: BTreeSet<String>,
) -> Result<Vec<TopicDescription>, Failure> {
    let names = names.into_iter().map(CString::new).collect::<Result<Vec<_>, _>>().map_err(Failure::unavailable)?;
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    let request = Request::new(client);
    let mut topics = Vec::new();

    // SAFETY: the names are alive during the call, and the event while its parts are read. Only an error and a leader can
    // be null, and a null error has the code 0.
    unsafe {
        let wanted = sys::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
        let wanted = Owned::new(wanted, sys::rd_kafka_TopicCollection_destroy);
        sys::rd_kafka_DescribeTopics(request.client, wanted.pointer, request.options.pointer, request.queue.pointer);
        let event = request.response("the description of the topics")?;

        for topic in items(event.pointer.cast_const(), sys::rd_kafka_DescribeTopics_result_topics) {
            let id = sys::rd_kafka_TopicDescription_topic_id(topic);
            let high = sys::rd_kafka_Uuid_most_significant_bits(id);
            let low = sys::rd_kafka_Uuid_least_significant_bits(id);

            let partitions = items(topic, sys::rd_kafka_TopicDescription_partitions);
            let mut leaders = BTreeMap::new();
            for &partition in &partitions {
                let leader = sys::rd_kafka_TopicPartitionInfo_leader(partition);
                if !leader.is_null() {
                    leaders
                        .insert(sys::rd_kafka_TopicPartitionInfo_partition(partition), sys::rd_kafka_Node_id(leader));
                }
            }

            topics.push(TopicDescription {
                name: text(sys::rd_kafka_TopicDescription_name(topic)),
                code: sys::rd_kafka_error_code(sys::rd_kafka_TopicDescription_error(topic)).into(),
                id: (high != 0 || low != 0).then(|| format!("{high:016x}{low:016x}")),
                partitions: partitions.len(),
                leaders,
            });
        }
    }
    Ok(topics)
}

pub(crate) fn describe_config(
    client: &BaseConsumer<impl ConsumerContext>,
    topic: &str,
) -> Result<TopicConfig, Failure> {
    let subject = format!("the configuration of `{topic}`");
    let name = CString::new(topic).map_err(Failure::permanent)?;
    let request = Request::new(client);
    let mut config = TopicConfig::default();

    // SAFETY: the resource is not null, and the event is alive while its parts are read.
    unsafe {
        let kind = sys::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
        let wanted =
            Owned::new(sys::rd_kafka_ConfigResource_new(kind, name.as_ptr()), sys::rd_kafka_ConfigResource_destroy);
        let mut wanted = wanted.non_null().ok_or_else(|| unreadable(&subject, Code::InvalidTopic))?;
        sys::rd_kafka_DescribeConfigs(
            request.client,
            &mut wanted.pointer,
            1,
            request.options.pointer,
            request.queue.pointer,
        );
        let event = request.response(&subject)?;

        for resource in items(event.pointer.cast_const(), sys::rd_kafka_DescribeConfigs_result_resources) {
            check(sys::rd_kafka_ConfigResource_error(resource), &subject)?;

            for entry in items(resource, sys::rd_kafka_ConfigResource_configs) {
                let value = sys::rd_kafka_ConfigEntry_value(entry);
                let is_explicit = sys::rd_kafka_ConfigEntry_source(entry) == SET_ON_TOPIC;
                let keys = if is_explicit { &mut config.explicit } else { &mut config.inherited };
                if !value.is_null() {
                    keys.insert(text(sys::rd_kafka_ConfigEntry_name(entry)), text(value));
                }
            }
        }
    }
    Ok(config)
}

/// Returns an offset of each partition, given the number of partitions of each topic.
pub(crate) fn list_offsets(
    client: &BaseConsumer<impl ConsumerContext>,
    counts: &BTreeMap<String, i32>,
    position: Position,
) -> Result<BTreeMap<(String, i32), i64>, Failure> {
    let offset = if position == Position::Start { Offset::Beginning } else { Offset::End };
    let isolation = if position == Position::Stable { READ_COMMITTED } else { READ_UNCOMMITTED };
    let mut wanted = TopicPartitionList::new();
    for (topic, count) in counts {
        for partition in 0..*count {
            wanted.add_partition(topic, partition).set_offset(offset).map_err(Failure::permanent)?;
        }
    }

    let request = Request::new(client);
    let mut offsets = BTreeMap::new();
    // SAFETY: the list is alive during the call, and the event while its parts are read.
    unsafe {
        check_option(sys::rd_kafka_AdminOptions_set_isolation_level(request.options.pointer, isolation))?;
        sys::rd_kafka_ListOffsets(request.client, wanted.ptr(), request.options.pointer, request.queue.pointer);
        let event = request.response("the offsets of the topics")?;

        for info in items(event.pointer.cast_const(), sys::rd_kafka_ListOffsets_result_infos) {
            let found = &*sys::rd_kafka_ListOffsetsResultInfo_topic_partition(info);
            let topic = text(found.topic);
            check(found.err, &format!("the offsets of `{topic}`"))?;

            if found.offset >= 0 {
                offsets.insert((topic, found.partition), found.offset);
            }
        }
    }
    Ok(offsets)
}

pub(crate) fn list_groups(client: &BaseConsumer<impl ConsumerContext>) -> Result<Vec<Group>, Failure> {
    let subject = "the list of groups";
    let request = Request::new(client);
    let mut groups = BTreeMap::new();

    // SAFETY: the event is alive while its parts are read.
    unsafe {
        sys::rd_kafka_ListConsumerGroups(request.client, request.options.pointer, request.queue.pointer);
        let event = request.response(subject)?;

        // Each broker lists its own groups, so the list is incomplete after any error.
        for error in items(event.pointer.cast_const(), sys::rd_kafka_ListConsumerGroups_result_errors) {
            check(sys::rd_kafka_error_code(error), subject)?;
        }

        for listing in items(event.pointer.cast_const(), sys::rd_kafka_ListConsumerGroups_result_valid) {
            let name = text(sys::rd_kafka_ConsumerGroupListing_group_id(listing));
            let is_active = match sys::rd_kafka_ConsumerGroupListing_state(listing) {
                GroupState::RD_KAFKA_CONSUMER_GROUP_STATE_EMPTY | GroupState::RD_KAFKA_CONSUMER_GROUP_STATE_DEAD => {
                    false
                }
                // Kafka lists states only since 2.6.
                GroupState::RD_KAFKA_CONSUMER_GROUP_STATE_UNKNOWN => has_members(client, &name)?,
                _ => true,
            };
            let uses_consumer_protocol = sys::rd_kafka_ConsumerGroupListing_type(listing) == CONSUMER_PROTOCOL;
            groups.insert(name.clone(), Group { name, is_active, uses_consumer_protocol });
        }
    }
    Ok(groups.into_values().collect())
}

fn has_members(client: &BaseConsumer<impl ConsumerContext>, group: &str) -> Result<bool, Failure> {
    let subject = format!("the members of the group `{group}`");
    let name = CString::new(group).map_err(Failure::permanent)?;
    let request = Request::new(client);
    let mut members = 0;

    // SAFETY: the name is alive during the call, and the event while its parts are read. A null error has the code 0.
    unsafe {
        let mut names = [name.as_ptr()];
        sys::rd_kafka_DescribeConsumerGroups(
            request.client,
            names.as_mut_ptr(),
            1,
            request.options.pointer,
            request.queue.pointer,
        );
        let event = request.response(&subject)?;

        for description in items(event.pointer.cast_const(), sys::rd_kafka_DescribeConsumerGroups_result_groups) {
            check(sys::rd_kafka_error_code(sys::rd_kafka_ConsumerGroupDescription_error(description)), &subject)?;
            members += sys::rd_kafka_ConsumerGroupDescription_member_count(description);
        }
    }
    Ok(members > 0)
}

pub(crate) fn list_commits(
    client: &BaseConsumer<impl ConsumerContext>,
    group: &Group,
    topics: &BTreeSet<String>,
) -> Result<Commits, Failure> {
    let subject = format!("the offsets of the group `{}`", group.name);
    let name = CString::new(group.name.as_str()).map_err(Failure::permanent)?;
    let request = Request::new(client);
    let mut commits = Commits::new();

    // SAFETY: the event is alive while its parts are read, each within its stated length. A null error has the code 0.
    unsafe {
        let must_be_stable = c_int::from(!group.is_active);
        check_option(sys::rd_kafka_AdminOptions_set_require_stable_offsets(request.options.pointer, must_be_stable))?;
        let pointer = sys::rd_kafka_ListConsumerGroupOffsets_new(name.as_ptr(), std::ptr::null());
        let mut wanted = Owned::new(pointer, sys::rd_kafka_ListConsumerGroupOffsets_destroy);
        sys::rd_kafka_ListConsumerGroupOffsets(
            request.client,
            &mut wanted.pointer,
            1,
            request.options.pointer,
            request.queue.pointer,
        );
        let event = request.response(&subject)?;

        for result in items(event.pointer.cast_const(), sys::rd_kafka_ListConsumerGroupOffsets_result_groups) {
            check(sys::rd_kafka_error_code(sys::rd_kafka_group_result_error(result)), &subject)?;
            let Some(list) = sys::rd_kafka_group_result_partitions(result).as_ref() else { continue };

            for found in nullable_slice(list.elems, usize::try_from(list.cnt).unwrap_or(0)).unwrap_or_default() {
                let topic = text(found.topic);
                if !topics.contains(&topic) {
                    continue;
                }

                check(found.err, &subject)?;
                if found.offset >= 0 {
                    let metadata = nullable_slice(found.metadata.cast::<u8>(), found.metadata_size);
                    let metadata = String::from_utf8_lossy(metadata.unwrap_or_default()).into_owned();
                    let commit = Commit { partition: found.partition, offset: found.offset, metadata };
                    commits.entry(topic).or_default().push(commit);
                }
            }
        }
    }

    for partitions in commits.values_mut() {
        partitions.sort_by_key(|commit| commit.partition);
    }
    Ok(commits)
}

fn check(error: sys::rd_kafka_resp_err_t, subject: &str) -> Result<(), Failure> {
    match Code::from(error) {
        Code::NoError => Ok(()),
        code => Err(unreadable(subject, code)),
    }
}

fn unreadable(subject: &str, cause: impl std::fmt::Display) -> Failure {
    Failure::unavailable(format_args!("cannot read {subject}: {cause}"))
}

/// Checks and frees what setting an option has returned, which is null on success.
unsafe fn check_option(pointer: *mut sys::rd_kafka_error_t) -> Result<(), Failure> {
    // SAFETY: the caller owns the error, and a null error has the code 0.
    unsafe {
        let error = Owned::new(pointer, sys::rd_kafka_error_destroy);
        check(sys::rd_kafka_error_code(error.pointer), "from Kafka with these options")
    }
}

/// Returns the items that a function lists of an object. The object must be alive, and of the function's type.
unsafe fn items<O, T>(
    owner: *const O,
    list: unsafe extern "C" fn(*const O, *mut usize) -> *mut *const T,
) -> Vec<*const T> {
    let mut count = 0;

    // SAFETY: the function returns an array of the length that it reports.
    unsafe {
        let first = list(owner, &mut count);
        nullable_slice(first, count).unwrap_or_default().to_vec()
    }
}
