//! Jobs on a standalone node. Failovers are covered by the system tests and the simulation.

use std::time::Duration;

use kubemq_broker::Limits;
use kubemq_formats::Message;
use kubemq_gateway::receive::Take;
use kubemq_gateway::{Caller, Error, Identity};
use kubemq_node::Options;
use kubemq_policy::access::{Access, Matching, Policy, UserRights};
use kubemq_replica::catalog::HOLD;
use kubemq_storage::fs::MemoryDisk;

use super::*;
use crate::start::tests::{options, start as start_node, start_with};

fn message(queue: &str, tags: &[(&str, &str)]) -> Message {
    let tags = tags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Message { client: "c".to_owned(), channel: queue.to_owned(), body: "x".into(), tags, ..Message::default() }
}

async fn fill(session: &Session, messages: impl IntoIterator<Item = Message>) {
    assert!(
        session.sender().send_all(messages.into_iter().map(Into::into)).await.iter().all(|sent| sent.result.is_ok())
    );
}

fn spec(action: JobAction, channel: &str, to: Option<&str>) -> JobSpec {
    JobSpec { action, channel: channel.to_owned(), to: to.map(str::to_owned), ..JobSpec::default() }
}

async fn wait_for(session: &Session, id: &str, condition: impl Fn(&Job) -> bool) -> Job {
    let clock = &session.runtime().clock;
    let polling = async {
        loop {
            match get(session, id).await.unwrap() {
                job if condition(&job) => return job,
                _ => clock.sleep(Duration::from_millis(2)).await,
            }
        }
    };
    clock.timeout(Duration::from_secs(60), polling).await.unwrap()
}

async fn run(session: &Session, spec: JobSpec) -> Job {
    wait_for(session, &start(session, spec).await.unwrap().id, |job| job.finished_at.is_some()).await
}

fn waiting(session: &Session, queue: &str) -> u64 {
    let state_reader = session.gateway().state();
    state_reader.read_local(|state| state.channel(Kind::Queue, queue).map_or(0, |queue| queue.waiting()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_skips_messages_in_flight() {
    let (node, _) = start_node(&MemoryDisk::default()).await;
    let session = node.session();
    fill(&session, vec![message("q", &[]); 2500]).await;
    let held = session.receiver().take(Take::new("q", 3, session.after(Duration::from_secs(30)))).await.unwrap();
    let job = run(&session, spec(JobAction::Move, "q", Some("t"))).await;
    assert_eq!((job.state, job.total, job.scanned, job.done, job.skipped), (JobState::Done, 2500, 2500, 2497, 3));
    assert_eq!((waiting(&session, "q"), waiting(&session, "t")), (3, 2497));
    drop(held);
    assert_eq!(node.gateway().state().view(|view| view.in_flight().0), 0);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_of_a_user_waits_for_the_users_and_ends_when_its_creator_is_no_admin_any_more() {
    // The user either leaves its group or is deleted.
    for remaining in [Some(UserRights::default()), None] {
        let access = Access::default().with_users();
        let set_ann = |rights: Option<UserRights>| {
            access.set_users(rights.into_iter().map(|rights| ("ann".into(), rights)).collect());
        };
        let management = crate::Options { access: access.clone(), ..Default::default() };
        let (node, _management) = start_with(options(), management, &MemoryDisk::default()).await;
        let root = node.session();
        fill(&root, vec![message("q", &[]); 200]).await;

        set_ann(Some(UserRights { groups: ["ops".to_owned()].into(), ..UserRights::default() }));
        let ann = node.gateway().session(Caller {
            identity: Identity::of("ann"),
            access: access.for_user(&"ann".into()).into_admin(),
            role: Role::Admin,
            ..Caller::default()
        });
        let job = start(&ann, JobSpec { rate: Some(1), ..spec(JobAction::Delete, "q", None) }).await.unwrap();
        wait_for(&root, &job.id, |job| matches!(job.state, JobState::Waiting(_))).await;

        access.mark_users_loaded();
        wait_for(&root, &job.id, |job| job.done > 0).await;

        set_ann(remaining);
        assert!(matches!(wait_for(&root, &job.id, |job| job.finished_at.is_some()).await.state, JobState::Failed(_)));
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_writes_only_where_its_creator_may_and_ends_when_the_policy_does() {
    let policy = |channels: &str| {
        let record = r#""ClientID": "c", "Queues": true, "Read": true, "Write": true"#;
        Policy::parse(&format!(r#"[{{{record}, "Channel": "{channels}"}}]"#), Matching::Whole).unwrap()
    };
    let access = Access::with_policy(policy("dead|own.*"));
    let (node, management) =
        start_with(options(), crate::Options { access: access.clone(), ..Default::default() }, &MemoryDisk::default())
            .await;
    let caller = Caller { identity: Identity::of("c"), access: access.clone(), ..Caller::default() };
    let root = node.session();
    let session = node.gateway().session(caller);
    let origins: Vec<String> = (0..40).map(|number| format!("own{number}")).chain(["foreign".to_owned()]).collect();
    fill(&root, origins.iter().map(|origin| message(origin, &[]))).await;
    let letter = |origin: &str| message("dead", &[("x-source", origin), ("x-error", "rejected")]);
    fill(&root, origins.iter().chain(&origins).map(|origin| letter(origin)).chain([letter("no-queue")])).await;

    let denied = start(&session, spec(JobAction::Move, "dead", Some("foreign"))).await;
    assert_eq!(denied, Err(Error::AccessDenied.into()));
    let redrive = spec(JobAction::Redrive, "dead", None);
    let JobPreview { count, is_exact, total, .. } =
        preview(&management.scanner, &session, redrive.clone()).await.unwrap();
    assert_eq!((count, is_exact, total), (80, true, 83));
    let job = run(&session, redrive).await;
    assert_eq!((job.done, job.skipped, waiting(&root, "own39"), waiting(&root, "foreign")), (80, 3, 3, 1));

    fill(&root, vec![message("dead", &[]); 200]).await;
    let job = start(&session, JobSpec { rate: Some(1), ..spec(JobAction::Delete, "dead", None) }).await.unwrap();
    access.replace(policy("own.*"));
    assert!(matches!(wait_for(&root, &job.id, |job| job.finished_at.is_some()).await.state, JobState::Failed(_)));
    assert!(list(&session).await.0.is_empty(), "the caller no longer sees the queue");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_waits_until_its_target_can_be_created() {
    let state = Limits { channels: 2, ..Limits::default() };
    let (node, _) = start_with(Options { state, ..options() }, Default::default(), &MemoryDisk::default()).await;
    let session = node.session();
    fill(&session, [message("q", &[]), message("other", &[])]).await;
    let job = start(&session, spec(JobAction::Move, "q", Some("t"))).await.unwrap();
    assert_eq!(wait_for(&session, &job.id, |job| matches!(job.state, JobState::Waiting(_))).await.done, 0);
    session.channel_admin().delete_channel("", Kind::Queue, "other").await.unwrap();
    assert_eq!(wait_for(&session, &job.id, |job| job.state == JobState::Done).await.done, 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_that_misses_the_start_of_a_hold_has_no_effect() {
    let (node, _) = start_node(&MemoryDisk::default()).await;
    let session = node.session();
    fill(&session, [message("q", &[])]).await;
    node.gateway().catalog().put(HOLD, None, Some(&true)).await.unwrap();
    start(&session, spec(JobAction::Delete, "q", None)).await.unwrap();
    let (job, revision) = document::running(&applied_documents(session.gateway())).next().unwrap();
    let planner = Planner::new(session.gateway(), &session.caller.access, &job).unwrap();
    let stepped = step::run(session.gateway(), &job, revision, planner, false).await;
    assert!(matches!(stepped, step::Stepped::Retry));
    assert_eq!(waiting(&session, "q"), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_bounded_and_wait_while_the_cluster_is_on_hold() {
    let (node, _) = start_node(&MemoryDisk::default()).await;
    let session = node.session();
    let catalog = node.gateway().catalog();
    let delete = |number: usize| spec(JobAction::Delete, &format!("q{number}"), None);
    fill(&session, (0..=MAX_RUNNING_JOBS).map(|number| message(&format!("q{number}"), &[]))).await;
    let too_many = JobSpec { sequences: Some(vec![1; MAX_JOB_SEQUENCES + 1]), ..delete(0) };
    assert!(matches!(start(&session, too_many).await, Err(ManagementError::Invalid { field: "/sequences", .. })));
    catalog.put(HOLD, None, Some(&true)).await.unwrap();
    let first = start(&session, delete(0)).await.unwrap();
    assert!(matches!(first.state, JobState::Waiting(_)));
    assert!(matches!(start(&session, delete(0)).await, Err(ManagementError::Conflict(_))));
    for number in 1..MAX_RUNNING_JOBS {
        start(&session, delete(number)).await.unwrap();
    }
    assert!(matches!(start(&session, delete(MAX_RUNNING_JOBS)).await, Err(ManagementError::Busy(_))));
    let canceled = cancel(&session, &first.id).await.unwrap();
    assert_eq!((canceled.state, canceled.done, waiting(&session, "q1")), (JobState::Canceled, 0, 1));

    crate::hold::end(&session).await.unwrap();
    for job in list(&session).await.0 {
        wait_for(&session, &job.id, |job| job.finished_at.is_some()).await;
    }
    assert_eq!((waiting(&session, "q0"), waiting(&session, "q1")), (1, 0));
    for _ in MAX_RUNNING_JOBS..=MAX_ENDED_JOBS {
        run(&session, delete(1)).await;
    }
    assert_eq!(catalog.documents().list("jobs/").count(), MAX_ENDED_JOBS);
    assert!(matches!(get(&session, &first.id).await, Err(ManagementError::NotFound(_))));
    node.stop().await;
}
