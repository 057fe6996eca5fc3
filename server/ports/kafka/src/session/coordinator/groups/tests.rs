use bytes::Bytes;
use kubemq_broker::limits::MAX_GROUP_MEMBERS;

use super::*;
use crate::session::types::coordinator::Client;
use crate::session::types::{Assignment, GroupPhase, JoinRequest, JoinResponse, Joined, Protocol};

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(25);

/// A coordinator with a clock, whose writes succeed when they are flushed. A new member gets the id that it asks for.
#[derive(Default)]
struct Fixture {
    coordinator: Coordinator,
    now: Instant,
    last_ticket: Ticket,
    responses: BTreeMap<Ticket, KafkaResult<GroupResponse>>,
    writes: Vec<(u64, StoredGroup)>,
    stored: Option<StoredGroup>,
}

fn request(member_id: &str) -> JoinRequest {
    JoinRequest {
        group: "g".to_owned(),
        member: MemberIdentity { member_id: member_id.to_owned(), instance_id: None },
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: REBALANCE_TIMEOUT,
        protocol_type: "consumer".to_owned(),
        protocols: protocols(&["range"]),
        topics: vec!["t".to_owned()],
        ..JoinRequest::default()
    }
}

fn as_static(instance_id: &str, member_id: &str) -> JoinRequest {
    let member = MemberIdentity { member_id: member_id.to_owned(), instance_id: Some(instance_id.to_owned()) };
    JoinRequest { member, ..request("") }
}

fn protocols(names: &[&str]) -> Vec<Protocol> {
    names.iter().map(|name| Protocol { name: (*name).to_owned(), metadata: "subscription".into() }).collect()
}

fn membership(member_id: &str, generation: i32) -> Membership {
    Membership { group: "g".to_owned(), generation, member: request(member_id).member }
}

impl Fixture {
    /// Returns a group whose members `a` and `b` have their assignments in generation 1.
    fn stable(requests: [JoinRequest; 2]) -> Self {
        let mut fixture = Self::default();
        for (request, id) in requests.into_iter().zip(["a", "b"]) {
            fixture.join(request, id);
        }
        fixture.wait(INITIAL_REBALANCE_DELAY);
        fixture.sync("a", 1, &["a", "b"]);
        fixture.flush(Ok(()));
        assert_eq!(fixture.phase(), GroupPhase::Stable);
        fixture
    }

    fn join(&mut self, request: JoinRequest, new_id: &str) -> Ticket {
        self.last_ticket += 1;
        let applicant =
            Applicant { ticket: self.last_ticket, request, client: Client::default(), new_id: new_id.to_owned() };
        self.coordinator.join(self.now, applicant);
        self.last_ticket
    }

    /// Sends a sync that assigns each of `members` its own id.
    fn sync(&mut self, member_id: &str, generation: i32, members: &[&'static str]) -> Ticket {
        let assign = |id: &&'static str| Assignment { member_id: (*id).to_owned(), assignment: Bytes::from(*id) };
        self.sync_with(member_id, generation, members.iter().map(assign).collect())
    }

    fn sync_with(&mut self, member_id: &str, generation: i32, assignments: Vec<Assignment>) -> Ticket {
        self.last_ticket += 1;
        let request =
            SyncRequest { membership: membership(member_id, generation), assignments, ..SyncRequest::default() };
        self.coordinator.sync(self.now, self.last_ticket, request);
        self.last_ticket
    }

    fn collect(&mut self) {
        for effect in self.coordinator.take_effects() {
            match effect {
                Effect::Respond(ticket, response) => assert!(self.responses.insert(ticket, response).is_none()),
                Effect::Store { write, group, .. } => self.writes.push((write, group)),
            }
        }
    }

    fn flush(&mut self, result: KafkaResult<()>) {
        self.collect();
        for (write, group) in std::mem::take(&mut self.writes) {
            if result.is_ok() {
                self.stored = Some(group);
            }
            self.coordinator.stored(self.now, "g", write, result.clone());
        }
    }

    /// Lets time pass, and wakes the coordinator only when it has asked for that.
    fn wait(&mut self, duration: Duration) {
        let until = self.now + duration;
        while let Some(deadline) = self.coordinator.next_deadline().filter(|deadline| *deadline <= until) {
            self.now = self.now.max(deadline);
            self.coordinator.expire(self.now);
        }
        self.now = until;
    }

    fn response(&mut self, ticket: Ticket) -> Option<Result<GroupResponse, ErrorCode>> {
        self.collect();
        self.responses.remove(&ticket).map(|response| response.map_err(|error| error.code))
    }

    fn error(&mut self, ticket: Ticket) -> Option<ErrorCode> {
        self.response(ticket)?.err()
    }

    fn rejection(&mut self, request: JoinRequest) -> Option<ErrorCode> {
        let ticket = self.join(request, "new");
        self.error(ticket)
    }

    fn joined(&mut self, ticket: Ticket) -> Joined {
        match self.response(ticket) {
            Some(Ok(GroupResponse::Join(JoinResponse::Joined(joined)))) => joined,
            other => panic!("{other:?}"),
        }
    }

    fn assignment(&mut self, ticket: Ticket) -> Bytes {
        match self.response(ticket) {
            Some(Ok(GroupResponse::Sync(synced))) => synced.assignment,
            other => panic!("{other:?}"),
        }
    }

    fn heartbeat(&mut self, member_id: &str, generation: i32) -> Option<ErrorCode> {
        self.coordinator.heartbeat(self.now, &membership(member_id, generation)).err().map(|error| error.code)
    }

    fn commit(&mut self, member_id: &str, generation: i32) -> Option<ErrorCode> {
        self.coordinator.check_commit(self.now, &membership(member_id, generation), false).err().map(|error| error.code)
    }

    fn phase(&self) -> GroupPhase {
        self.coordinator.describe("g").map_or(GroupPhase::Dead, |group| group.phase)
    }

    fn fail_over(&mut self, drops_members: bool) {
        self.coordinator = Coordinator::default();
        self.coordinator.load(self.now, "g", self.stored.clone().unwrap(), drops_members);
    }
}

#[test]
fn members_that_start_together_share_the_first_generation() {
    let mut fixture = Fixture::default();
    let first = fixture.join(JoinRequest { requires_member_id: true, ..request("") }, "a");
    assert_eq!(fixture.response(first), Some(Ok(GroupResponse::Join(JoinResponse::MemberIdRequired("a".to_owned())))));
    let a = fixture.join(JoinRequest { protocols: protocols(&["sticky", "range"]), ..request("a") }, "unused");
    fixture.wait(INITIAL_REBALANCE_DELAY / 2);
    let b = fixture.join(request(""), "b");
    fixture.wait(INITIAL_REBALANCE_DELAY);
    let leader = fixture.joined(a);
    assert_eq!((leader.generation, &*leader.leader, &*leader.protocol, leader.members.len()), (1, "a", "range", 2));
    assert!(fixture.joined(b).members.is_empty());
    let b = fixture.sync("b", 1, &[]);
    let a = fixture.sync("a", 1, &["a", "b"]);
    assert_eq!((fixture.response(a), fixture.response(b)), (None, None), "the generation is not stored yet");
    assert_eq!(fixture.commit("b", 1), Some(ErrorCode::RebalanceInProgress));
    fixture.flush(Ok(()));
    assert_eq!([fixture.assignment(a), fixture.assignment(b)], ["a", "b"]);
}

#[test]
fn a_new_member_starts_a_rebalance_in_which_the_others_may_still_commit() {
    let mut fixture = Fixture::stable([request(""), request("")]);
    let c = fixture.join(request(""), "c");
    assert_eq!((fixture.heartbeat("a", 1), fixture.commit("a", 1)), (Some(ErrorCode::RebalanceInProgress), None));
    fixture.join(request("a"), "");
    assert_eq!(fixture.response(c), None);
    fixture.join(request("b"), "");
    assert_eq!(fixture.joined(c).generation, 2);
    assert_eq!(fixture.commit("a", 1), Some(ErrorCode::IllegalGeneration));
    assert_eq!(fixture.commit("", -1), Some(ErrorCode::UnknownMemberId));
}

#[test]
fn only_the_leader_or_a_new_subscription_rebalances_a_stable_group() {
    let mut fixture = Fixture::stable([request(""), request("")]);
    let again = fixture.join(request("b"), "");
    assert_eq!((fixture.joined(again).generation, fixture.phase()), (1, GroupPhase::Stable));
    let sync = fixture.sync("b", 1, &[]);
    assert_eq!(fixture.assignment(sync), "b");
    for request in [request("a"), JoinRequest { protocols: protocols(&["range", "other"]), ..request("b") }] {
        let mut fixture = Fixture::stable([self::request(""), self::request("")]);
        fixture.join(request, "");
        assert_eq!(fixture.phase(), GroupPhase::PreparingRebalance);
    }
}

#[test]
fn members_are_removed_when_their_session_or_the_rebalance_times_out() {
    let mut fixture = Fixture::stable([request(""), request("")]);
    fixture.wait(SESSION_TIMEOUT / 2);
    assert_eq!(fixture.heartbeat("b", 1), None);
    fixture.wait(SESSION_TIMEOUT / 2);
    assert_eq!(fixture.heartbeat("a", 1), Some(ErrorCode::UnknownMemberId));
    // `b` keeps its session alive but never joins, while `c` waits for longer than a session.
    let c = fixture.join(request(""), "c");
    for _ in 0..5 {
        assert_eq!((fixture.heartbeat("b", 1), fixture.response(c)), (Some(ErrorCode::RebalanceInProgress), None));
        fixture.wait(REBALANCE_TIMEOUT / 5);
    }
    assert_eq!(fixture.joined(c).members.len(), 1);
    // `c` leads, and never sends the assignments.
    for _ in 0..5 {
        assert_eq!(fixture.heartbeat("c", 2), None);
        fixture.wait(REBALANCE_TIMEOUT / 5);
    }
    fixture.flush(Ok(()));
    assert_eq!((fixture.phase(), fixture.stored.unwrap().members), (GroupPhase::Empty, Vec::new()));
    assert_eq!((fixture.coordinator.next_deadline(), fixture.coordinator.bytes), (None, 0));
}

#[test]
fn a_failover_restarts_the_sessions_and_causes_no_rebalance() {
    let mut fixture = Fixture::stable([request(""), request("")]);
    fixture.now = fixture.now + 10 * SESSION_TIMEOUT;
    fixture.fail_over(false);
    fixture.wait(SESSION_TIMEOUT / 2);
    assert_eq!([fixture.heartbeat("a", 1), fixture.commit("b", 1)], [None, None]);
    let sync = fixture.sync("b", 1, &[]);
    assert_eq!(fixture.assignment(sync), "b");
    fixture.fail_over(true);
    assert_eq!((fixture.heartbeat("a", 1), fixture.phase()), (Some(ErrorCode::UnknownMemberId), GroupPhase::Empty));
}

#[test]
fn a_static_member_restarts_without_a_rebalance_and_fences_its_predecessor() {
    let mut fixture = Fixture::stable([as_static("one", ""), as_static("two", "")]);
    let restarted = fixture.join(as_static("one", ""), "a2");
    assert_eq!(fixture.response(restarted), None, "the new id is not stored yet");
    fixture.flush(Ok(()));
    let joined = fixture.joined(restarted);
    assert!(joined.generation == 1 && joined.member_id == "a2" && joined.skips_assignment, "{joined:?}");
    assert_eq!((&*joined.leader, joined.members.len()), ("a2", 2));
    fixture.fail_over(false);
    let sync = fixture.sync("a2", 1, &[]);
    assert_eq!((fixture.assignment(sync), fixture.heartbeat("b", 1)), ("a".into(), None));
    assert_eq!(fixture.rejection(as_static("one", "a")), Some(ErrorCode::FencedInstanceId));
    fixture.join(JoinRequest { topics: vec!["other".to_owned()], ..as_static("two", "") }, "b2");
    assert_eq!(fixture.phase(), GroupPhase::PreparingRebalance);
    let left = fixture.coordinator.leave(fixture.now, "g", &[as_static("one", "").member, request("nobody").member]);
    assert_eq!((left[0].is_ok(), left[1].is_ok(), fixture.phase()), (true, false, GroupPhase::CompletingRebalance));
}

#[test]
fn a_static_member_whose_new_id_is_lost_in_a_failover_joins_again() {
    let mut fixture = Fixture::stable([as_static("one", ""), as_static("two", "")]);
    fixture.join(as_static("one", "a"), "");
    let restarted = fixture.join(as_static("two", ""), "b2");
    assert_eq!(fixture.joined(restarted).member_id, "b2");
    fixture.fail_over(false);
    assert_eq!(fixture.rejection(as_static("two", "b2")), Some(ErrorCode::UnknownMemberId));
    let again = fixture.join(as_static("two", ""), "b3");
    fixture.flush(Ok(()));
    assert_eq!(fixture.joined(again).member_id, "b3");
    assert_eq!(fixture.rejection(as_static("two", "b")), Some(ErrorCode::FencedInstanceId));
}

#[test]
fn an_absent_static_member_outlasts_a_rebalance() {
    let patient = |instance_id| JoinRequest { session_timeout: MAX_SESSION_TIMEOUT, ..as_static(instance_id, "") };
    let mut fixture = Fixture::stable([patient("one"), patient("two")]);
    let c = fixture.join(request(""), "c");
    fixture.wait(REBALANCE_TIMEOUT);
    let joined = fixture.joined(c);
    assert_eq!((&*joined.leader, joined.members.len()), ("c", 3));
    fixture.wait(MAX_SESSION_TIMEOUT);
    assert_eq!(fixture.phase(), GroupPhase::Empty);
}

#[test]
fn a_generation_that_is_not_stored_is_never_returned() {
    let mut fixture = Fixture::stable([request(""), request("")]);
    for generation in [2, 3] {
        fixture.join(request("a"), "");
        fixture.join(request("b"), "");
        let sync = fixture.sync("a", generation, &["a", "b"]);
        if generation == 2 {
            fixture.flush(Err(ErrorCode::GroupMaxSizeReached.because("full")));
            assert_eq!(fixture.error(sync), Some(ErrorCode::GroupMaxSizeReached));
        } else {
            fixture.join(request(""), "c");
            fixture.flush(Ok(()));
            assert_eq!(fixture.error(sync), Some(ErrorCode::RebalanceInProgress));
        }
        assert_eq!(fixture.phase(), GroupPhase::PreparingRebalance);
    }
}

#[test]
fn a_commit_from_outside_creates_a_group_that_can_be_deleted() {
    let mut fixture = Fixture::default();
    assert_eq!((fixture.commit("a", 1), fixture.phase()), (Some(ErrorCode::IllegalGeneration), GroupPhase::Dead));
    fixture.wait(SESSION_TIMEOUT);
    assert_eq!(fixture.commit("", -1), None);
    fixture.flush(Ok(()));
    assert!(fixture.stored.is_some() && fixture.coordinator.unused_since(Instant::default()).is_empty());
    assert_eq!(fixture.coordinator.unused_since(fixture.now), ["g"]);
    assert_eq!(fixture.coordinator.delete("g"), Ok(()));
    assert_eq!(fixture.coordinator.delete("g").unwrap_err().code, ErrorCode::GroupIdNotFound);
    let mut active = Fixture::stable([request(""), request("")]);
    assert_eq!(active.coordinator.delete("g").unwrap_err().code, ErrorCode::NonEmptyGroup);
}

#[test]
fn invalid_and_oversized_members_are_rejected() {
    let mut fixture = Fixture::stable([request(""), request("")]);
    let large = Bytes::from(vec![0; MAX_MEMBER_BYTES]);
    let timeout = |session_timeout| JoinRequest { session_timeout, ..request("") };
    for (request, expected) in [
        (request("unknown"), ErrorCode::UnknownMemberId),
        (JoinRequest { protocols: protocols(&["other"]), ..request("") }, ErrorCode::InconsistentGroupProtocol),
        (JoinRequest { protocol_type: "connect".to_owned(), ..request("") }, ErrorCode::InconsistentGroupProtocol),
        (timeout(MIN_SESSION_TIMEOUT / 2), ErrorCode::InvalidSessionTimeout),
        (timeout(2 * MAX_SESSION_TIMEOUT), ErrorCode::InvalidSessionTimeout),
        (
            JoinRequest {
                protocols: vec![Protocol { name: "range".to_owned(), metadata: large.clone() }],
                ..request("")
            },
            ErrorCode::GroupMaxSizeReached,
        ),
    ] {
        assert_eq!((fixture.rejection(request), fixture.phase()), (Some(expected), GroupPhase::Stable));
    }
    fixture.join(request("a"), "");
    fixture.join(request("b"), "");
    let sync = fixture.sync_with("a", 2, vec![Assignment { member_id: "b".to_owned(), assignment: large }]);
    assert_eq!(fixture.error(sync), Some(ErrorCode::GroupMaxSizeReached));
}

#[test]
fn groups_and_their_members_are_bounded() {
    let mut fixture = Fixture::default();
    let first_join = |group: String| JoinRequest { group, requires_member_id: true, ..request("") };
    for number in 0..MAX_GROUP_MEMBERS {
        fixture.join(first_join("g".to_owned()), &number.to_string());
    }
    assert_eq!(fixture.rejection(request("")), Some(ErrorCode::GroupMaxSizeReached));
    for number in 1..MAX_GROUPS {
        fixture.join(first_join(number.to_string()), "a");
    }
    assert_eq!(fixture.rejection(first_join("more".to_owned())), Some(ErrorCode::GroupMaxSizeReached));
    fixture.wait(SESSION_TIMEOUT);
    assert_eq!(fixture.coordinator.list(), [], "ids that nobody used leave nothing behind");
    assert_eq!(fixture.rejection(first_join("more".to_owned())), None);
}

#[test]
fn the_size_of_one_group_is_bounded() {
    let mut fixture = Fixture::default();
    let protocol = Protocol { name: "range".to_owned(), metadata: vec![0; MAX_MEMBER_BYTES - 1024].into() };
    let large = || JoinRequest { protocols: vec![protocol.clone()], ..request("") };
    for number in 0..MAX_GROUP_BYTES / MAX_MEMBER_BYTES {
        let ticket = fixture.join(large(), &number.to_string());
        assert_eq!(fixture.error(ticket), None);
    }
    assert_eq!(fixture.rejection(large()), Some(ErrorCode::GroupMaxSizeReached));
    assert_eq!(fixture.rejection(JoinRequest { group: "other".to_owned(), ..large() }), None);
}
