//! Blocking calls of librdkafka's admin API.
//!
//! The library copies the arguments of a request. Everything in a response belongs to its event, so it is copied before
//! the event is dropped.
#![expect(unsafe_code, reason = "the Rust wrapper lacks these calls, and drops the errors of DescribeConfigs")]

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString, c_char, c_int};

use kubemq_connectors::Failure;
use rdkafka::bindings as sys;
use rdkafka::bindings::rd_kafka_ConfigSource_t::RD_KAFKA_CONFIG_SOURCE_DYNAMIC_TOPIC_CONFIG as SET_ON_TOPIC;
use rdkafka::bindings::rd_kafka_IsolationLevel_t::RD_KAFKA_ISOLATION_LEVEL_READ_COMMITTED as READ_COMMITTED;
use rdkafka::bindings::rd_kafka_IsolationLevel_t::RD_KAFKA_ISOLATION_LEVEL_READ_UNCOMMITTED as READ_UNCOMMITTED;
use rdkafka::bindings::rd_kafka_consumer_group_state_t as GroupState;
use rdkafka::bindings::rd_kafka_consumer_group_type_t::RD_KAFKA_CONSUMER_GROUP_TYPE_CONSUMER as CONSUMER_PROTOCOL;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};

use super::Client;
use crate::inspector::{Commit, Commits, Group, TopicConfig};

/// The library reports its own timeout before this.
const RESPONSE_TIMEOUT_MS: c_int = 15_000;

/// Which offset of a partition to read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Start,
    Stable,
    End,
}

/// An object of the library, with the function that frees it.
struct Owned<T> {
    pointer: *mut T,
    destroy: unsafe extern "C" fn(*mut T),
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if !self.pointer.is_null() {
            // SAFETY: nothing else frees the object.
            unsafe { (self.destroy)(self.pointer) }
        }
    }
}

/// The options of one request, and the queue for its response. It must not outlive its client.
struct Request {
    client: *mut sys::rd_kafka_t,
    options: Owned<sys::rd_kafka_AdminOptions_t>,
    queue: Owned<sys::rd_kafka_queue_t>,
}

impl Request {
    fn new(client: &Client) -> Self {
        let client = client.client().native_ptr();

        // SAFETY: the client is alive, and neither call fails for these arguments.
        unsafe {
            let options = sys::rd_kafka_AdminOptions_new(client, sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ANY);
            Self {
                client,
                options: Owned { pointer: options, destroy: sys::rd_kafka_AdminOptions_destroy },
                queue: Owned { pointer: sys::rd_kafka_queue_new(client), destroy: sys::rd_kafka_queue_destroy },
            }
        }
    }

    /// Waits for the event, which is also the result of the request's type.
    fn response(&self, subject: &str) -> Result<Owned<sys::rd_kafka_event_t>, Failure> {
        // SAFETY: the queue is alive, and the event is read only if there is one.
        unsafe {
            let pointer = sys::rd_kafka_queue_poll(self.queue.pointer, RESPONSE_TIMEOUT_MS);
            if pointer.is_null() {
                return Err(unreadable(subject, Code::OperationTimedOut));
            }

            let event = Owned { pointer, destroy: sys::rd_kafka_event_destroy };
            check(sys::rd_kafka_event_error(pointer), subject)?;
            Ok(event)
        }
    }
}

pub(super) fn describe_config(client: &Client, topic: &str) -> Result<TopicConfig, Failure> {
    let subject = format!("the configuration of `{topic}`");
    let name = CString::new(topic).map_err(Failure::permanent)?;
    let request = Request::new(client);
    let mut config = TopicConfig::default();

    // SAFETY: the resource is not null, and the event is alive while its parts are read.
    unsafe {
        let kind = sys::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
        let pointer = sys::rd_kafka_ConfigResource_new(kind, name.as_ptr());
        if pointer.is_null() {
            return Err(unreadable(&subject, Code::InvalidTopic));
        }
        let mut wanted = Owned { pointer, destroy: sys::rd_kafka_ConfigResource_destroy };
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
pub(super) fn list_offsets(
    client: &Client,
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

pub(super) fn list_groups(client: &Client) -> Result<Vec<Group>, Failure> {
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

fn has_members(client: &Client, group: &str) -> Result<bool, Failure> {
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

pub(super) fn list_commits(client: &Client, group: &Group, topics: &BTreeSet<String>) -> Result<Commits, Failure> {
    let subject = format!("the offsets of the group `{}`", group.name);
    let name = CString::new(group.name.as_str()).map_err(Failure::permanent)?;
    let request = Request::new(client);
    let mut commits = Commits::new();

    // SAFETY: the event is alive while its parts are read, each within its stated length. A null error has the code 0.
    unsafe {
        let must_be_stable = c_int::from(!group.is_active);
        check_option(sys::rd_kafka_AdminOptions_set_require_stable_offsets(request.options.pointer, must_be_stable))?;
        let pointer = sys::rd_kafka_ListConsumerGroupOffsets_new(name.as_ptr(), std::ptr::null());
        let mut wanted = Owned { pointer, destroy: sys::rd_kafka_ListConsumerGroupOffsets_destroy };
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

            for found in copy_array(list.elems, usize::try_from(list.cnt).unwrap_or(0)) {
                let topic = text(found.topic);
                if !topics.contains(&topic) {
                    continue;
                }

                check(found.err, &subject)?;
                if found.offset >= 0 {
                    let metadata = copy_array(found.metadata.cast::<u8>(), found.metadata_size);
                    let metadata = String::from_utf8_lossy(&metadata).into_owned();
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

fn unreadable(subject: &str, code: Code) -> Failure {
    Failure::unavailable(format_args!("cannot read {subject}: {code}"))
}

/// Checks and frees what setting an option has returned, which is null on success.
unsafe fn check_option(pointer: *mut sys::rd_kafka_error_t) -> Result<(), Failure> {
    let error = Owned { pointer, destroy: sys::rd_kafka_error_destroy };

    // SAFETY: the function accepts null.
    check(unsafe { sys::rd_kafka_error_code(error.pointer) }, "from Kafka with these options")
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
        copy_array(first, count)
    }
}

/// Copies an array, which must be null or have `count` items.
unsafe fn copy_array<T: Copy>(first: *mut T, count: usize) -> Vec<T> {
    if first.is_null() {
        return Vec::new();
    }

    // SAFETY: the caller guarantees the length.
    unsafe { std::slice::from_raw_parts(first, count) }.to_vec()
}

/// Copies a string of the library, which must not be null.
unsafe fn text(pointer: *const c_char) -> String {
    // SAFETY: the library's strings end with a null byte.
    unsafe { CStr::from_ptr(pointer) }.to_string_lossy().into_owned()
}
