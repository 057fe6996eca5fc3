//! The calls of group members, and the administration of groups. The gateway checks them, and the coordinator decides.
//!
//! A caller needs `Read` on all topics that a group subscribes to. To see, join or delete a group, it also needs `Read`
//! on those in which the group has offsets. Except for a deletion, [having had it](super::readers) is enough there.

use kubemq_broker::limits::{MAX_GROUP_MEMBERS, MAX_NAME_BYTES};
use kubemq_broker::{Kind, Name};
use kubemq_gateway::audit::AuditEvent;
use kubemq_policy::access::Action;

use super::KafkaSession;
use crate::session::coordinator::commits::committed_topics;
use crate::session::coordinator::unavailable;
use crate::session::types::coordinator::{Client, GroupRequest, GroupResponse};
use crate::session::types::{
    ErrorCode, GroupDescription, GroupPhase, JoinRequest, JoinResponse, KafkaError, KafkaResult, MemberIdentity,
    Membership, SyncRequest, Synced,
};

/// The max number of assignors of one member.
const MAX_PROTOCOLS: usize = 64;
/// No member has a longer id, which is its instance id or client id with a random suffix.
const MAX_MEMBER_ID_BYTES: usize = MAX_NAME_BYTES + 64;

/// The calls about consumer groups.
#[derive(Clone, Copy)]
pub struct KafkaGroups<'a> {
    pub(super) kafka: &'a KafkaSession,
}

impl KafkaSession {
    /// Returns the calls about consumer groups.
    #[must_use]
    pub fn groups(&self) -> KafkaGroups<'_> {
        KafkaGroups { kafka: self }
    }
}

impl KafkaGroups<'_> {
    /// Joins a group. Completes when the rebalance has collected all members.
    ///
    /// # Errors
    ///
    /// If the member is unknown, not allowed or incompatible with the others, or the coordinator changes.
    pub async fn join_group(self, mut request: JoinRequest) -> KafkaResult<JoinResponse> {
        self.check_group(&request.group)?;
        let names = request.protocols.iter().map(|protocol| &protocol.name);
        let longest = names.chain([&request.protocol_type]).chain(&request.member.instance_id).map(String::len).max();
        if request.protocols.len() > MAX_PROTOCOLS || longest > Some(MAX_NAME_BYTES) {
            let limits = format!("{MAX_PROTOCOLS} assignors, and names of {MAX_NAME_BYTES} bytes");
            return Err(ErrorCode::InvalidRequest.because(format!("a member may have at most {limits}")));
        }

        request.topics.retain(|topic| Name::new(topic).is_ok());
        request.topics.sort_unstable();
        request.topics.dedup();
        self.check_group_topics(&request.topics)?;
        if request.member.member_id.is_empty() && self.kafka.session.caller.access.is_limited() {
            // During a rebalance, only the coordinator knows all of the group's topics.
            self.describe_group(&request.group).await?;
        } else {
            self.check_committed_topics(&request.group)?;
        }

        request.topics.iter().for_each(|topic| self.warn_of_filter(&request.group, topic));
        // The coordinator keeps these, and a slice would keep the whole request in memory.
        request.protocols.iter_mut().for_each(|protocol| protocol.metadata = protocol.metadata.to_vec().into());
        let host = self.kafka.session.caller.address.map(|address| address.to_canonical().to_string());
        let client = Client { id: self.kafka.client.to_string(), host: host.unwrap_or_default() };
        match self.ask(GroupRequest::Join(request, client)).await? {
            GroupResponse::Join(response) => Ok(response),
            _ => Err(unavailable()),
        }
    }

    /// Returns a member's assignment, once the group's leader has sent all of them and they are committed.
    ///
    /// # Errors
    ///
    /// If the member does not belong to the current generation, another rebalance starts, or the coordinator changes.
    pub async fn sync_group(self, mut request: SyncRequest) -> KafkaResult<Synced> {
        self.check_group(&request.membership.group)?;
        check_member_ids(request.assignments.iter().map(|one| &one.member_id))?;
        request.assignments.iter_mut().for_each(|one| one.assignment = one.assignment.to_vec().into());

        let group = request.membership.group.clone();
        let GroupResponse::Sync(synced) = self.ask(GroupRequest::Sync(request)).await? else {
            return Err(unavailable());
        };

        Box::pin(self.record_member(&group)).await;
        Ok(synced)
    }

    /// Extends a member's session.
    ///
    /// # Errors
    ///
    /// If the member must join again.
    pub async fn heartbeat(self, membership: Membership) -> KafkaResult<()> {
        self.check_group(&membership.group)?;
        self.ask(GroupRequest::Heartbeat(membership)).await.map(drop)
    }

    /// Removes members from a group.
    ///
    /// # Errors
    ///
    /// If the call is not allowed, or there is no coordinator.
    pub async fn leave_group(self, group: &str, members: Vec<MemberIdentity>) -> KafkaResult<Vec<KafkaResult<()>>> {
        self.check_group(group)?;
        self.check_is_reader()?;

        if members.len() > MAX_GROUP_MEMBERS {
            return Err(ErrorCode::InvalidRequest.because(format!("a group has at most {MAX_GROUP_MEMBERS} members")));
        }
        check_member_ids(members.iter().flat_map(|member| member.instance_id.iter().chain([&member.member_id])))?;
        match self.ask(GroupRequest::Leave { group: group.to_owned(), members }).await? {
            GroupResponse::Each(results) => Ok(results),
            _ => Err(unavailable()),
        }
    }

    /// Describes a group with its members. One that does not exist is [`GroupPhase::Dead`].
    ///
    /// # Errors
    ///
    /// If the call is not allowed, or there is no coordinator.
    pub async fn describe_group(self, group: &str) -> KafkaResult<GroupDescription> {
        self.check_group(group)?;
        self.check_is_reader()?;
        if self.kafka.session.caller.access.is_limited() {
            self.kafka.barrier(ErrorCode::CoordinatorNotAvailable).await?;
            self.check_committed_topics(group)?;
        }

        let dead =
            || GroupDescription { name: group.to_owned(), phase: GroupPhase::Dead, ..GroupDescription::default() };
        let description =
            self.kafka.service.coordinator.describe(vec![group.to_owned()]).await?.pop().unwrap_or_else(dead);
        self.check_group_topics(&description.topics)?;
        Ok(description)
    }

    /// Describes, without their members, the groups that the caller may see.
    ///
    /// # Errors
    ///
    /// If there is no coordinator.
    pub async fn list_groups(self) -> KafkaResult<Vec<GroupDescription>> {
        self.check_group_topics(&[])?;
        let GroupResponse::Groups(mut groups) = self.ask(GroupRequest::List).await? else { return Err(unavailable()) };
        if self.kafka.session.caller.access.is_limited() {
            self.kafka.barrier(ErrorCode::CoordinatorNotAvailable).await?;
            let committed = self.kafka.read(committed_topics);
            groups.retain(|group| {
                let committed = committed.get(&group.name).map(Vec::as_slice).unwrap_or_default();
                group.topics.iter().all(|topic| self.may_read(topic))
                    && self.blocking_topics(&group.name, committed).is_empty()
            });
        }
        Ok(groups)
    }

    /// Deletes an empty group with its offsets.
    ///
    /// # Errors
    ///
    /// If it does not exist or has members, or the caller may not read all topics in which it has offsets.
    pub async fn delete_group(self, group: &str) -> KafkaResult<()> {
        self.check_is_reader()?;
        self.kafka.barrier(ErrorCode::CoordinatorNotAvailable).await?;
        self.check_group(group)?;
        let topics = self.committed_topics_of(group);
        self.check_group_topics(&topics)?;

        let event = AuditEvent::new("group.delete", format!("groups/{group}")).with("topics", topics.len());
        let audit = self.kafka.admin().audit_operation(event).map(|record| record.to_bytes()).unwrap_or_default();
        self.ask(GroupRequest::Delete { group: group.to_owned(), audit }).await.map(drop)
    }

    pub(super) async fn ask(self, request: GroupRequest) -> KafkaResult<GroupResponse> {
        tokio::select! {
            biased;
            response = self.kafka.service.coordinator.ask(request) => response,
            () = self.kafka.session.caller.stop.raised() => Err(unavailable()),
        }
    }

    /// Checks a group's name, and that the caller may read the topics of its stored generation.
    pub(super) fn check_group(self, group: &str) -> KafkaResult<Name> {
        let invalid = |_| ErrorCode::InvalidGroupId.because(format!("a group name has 1 to {MAX_NAME_BYTES} bytes"));
        let name = Name::new(group).map_err(invalid)?;
        let is_limited = self.kafka.session.caller.access.is_limited();
        let stored = is_limited.then(|| self.kafka.read(|state| state.kafka().groups().get(group).cloned())).flatten();
        self.check_group_topics(stored.as_ref().map_or(&[], |stored| &stored.topics))?;
        Ok(name)
    }

    /// Checks that the caller may read the topics in which a group has offsets. They protect it while it is empty.
    pub(super) fn check_committed_topics(self, group: &str) -> KafkaResult<()> {
        if !self.kafka.session.caller.access.is_limited()
            || self.kafka.read(|state| state.kafka().groups().get(group).is_none())
        {
            return Ok(());
        }

        self.check_group_topics(&self.blocking_topics(group, &self.committed_topics_of(group)))
    }

    /// Keeps a caller that may read nothing away from the groups that have no topics.
    fn check_is_reader(self) -> KafkaResult<()> {
        self.kafka.check_any_topic(Action::Read, ErrorCode::GroupAuthorizationFailed)
    }

    fn check_group_topics(self, topics: &[String]) -> KafkaResult<()> {
        let denied = |problem: &dyn std::fmt::Display| -> KafkaError {
            ErrorCode::GroupAuthorizationFailed
                .because(format!("the caller may not read the group's topics: {problem}"))
        };
        self.kafka.session.check_credentials().map_err(|error| denied(&error))?;
        topics.iter().try_for_each(|topic| self.kafka.check(topic, Action::Read)).map_err(|error| denied(&error))
    }

    fn warn_of_filter(self, group: &str, topic: &str) {
        let settings = self.kafka.service.rules.resolve(Kind::EventsStore, topic);
        let has_filter = settings.is_some_and(|settings| settings.filter_for(group).is_some());
        if has_filter && self.kafka.service.is_new_warning("filters", &[topic, group].join(" ")) {
            tracing::warn!(topic, group, "the group's filter does not apply to Kafka members, which get every record");
        }
    }
}

/// Bounds a list of ids. JSON makes a text up to six times as long, and a message that is too large breaks the link to
/// the leader.
fn check_member_ids<'a>(mut ids: impl Iterator<Item = &'a String>) -> KafkaResult<()> {
    if ids.any(|id| id.len() > MAX_MEMBER_ID_BYTES) {
        return Err(ErrorCode::InvalidRequest.because(format!("a member id has at most {MAX_MEMBER_ID_BYTES} bytes")));
    }
    Ok(())
}
