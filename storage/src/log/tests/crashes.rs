//! Crash tests. Random workloads are crashed after every write, sync and directory change, and the log is recovered
//! from each crash point.
//!
//! The recovered log must equal the state after some prefix of the requests, and that prefix must include every
//! acknowledged request. So no synced frame is lost, no vote goes backward, and no partial write is visible. A power
//! loss keeps an arbitrary subset of the unsynced data.
//!
//! With interval syncing, a process crash loses nothing. A power loss may lose the entries acknowledged since the last
//! request of another kind, but the result is still a prefix.

use super::*;
use crate::fs::memory::Step;

/// One request, at the finest granularity into which the log can split it.
#[derive(Clone, Debug)]
enum Request {
    Entry(Entry),
    NodeId(u64),
    Vote(Vote),
    Truncate(Option<LogId>),
    Purge(LogId),
    Snapshot(LogId, String),
}

/// The expected state of a log after a prefix of the requests.
#[derive(Clone, Default, PartialEq, Debug)]
struct Model {
    node_id: Option<u64>,
    vote: Vote,
    purged: Option<LogId>,
    last: Option<LogId>,
    snapshot: Option<(LogId, String)>,
    entries: Vec<Entry>,
}

impl Model {
    fn apply(&mut self, request: &Request) {
        match request {
            Request::Entry(entry) => {
                self.last = Some(entry.id);
                self.entries.push(entry.clone());
            }
            Request::NodeId(node) => self.node_id = Some(*node),
            Request::Vote(vote) => self.vote = *vote,
            Request::Truncate(last) => {
                self.entries.retain(|entry| last.is_some_and(|last| entry.id.index <= last.index));
                self.last = last.or(self.purged);
            }
            Request::Purge(upto) => {
                self.entries.retain(|entry| entry.id.index > upto.index);
                self.purged = Some(*upto);
                if self.last.is_none_or(|last| last.index < upto.index) {
                    self.last = Some(*upto);
                }
            }
            Request::Snapshot(id, name) => self.snapshot = Some((*id, name.clone())),
        }
    }

    fn of(log: &Log, executor: &TestExecutor) -> Self {
        let state = log.state();
        let entries = executor.run(log.all()).unwrap();
        assert!(state.committed.map(|id| id.index) <= state.last.map(|id| id.index), "{state:?}");
        let State { node_id, vote, purged, last, snapshot, .. } = state;
        Self { node_id, vote, purged, last, snapshot, entries }
    }
}

/// The requests that were sent and acknowledged before a crash point.
#[derive(Clone, Default)]
struct History {
    requests: Vec<Request>,
    acknowledged: usize,
    /// The number of requests up to the last acknowledged one that is not an entry. These are certainly synced.
    synced: usize,
    bodies: Vec<Body>,
}

impl History {
    /// Returns the length of the prefix of requests that produces `found`, if there is one of at least `min_prefix`
    /// requests.
    fn matching_prefix(&self, found: &Model, min_prefix: usize) -> Option<usize> {
        let mut model = Model::default();
        for request in &self.requests[..min_prefix] {
            model.apply(request);
        }
        let mut prefix = min_prefix;
        while model != *found {
            model.apply(self.requests.get(prefix)?);
            prefix += 1;
        }
        Some(prefix)
    }
}

struct CrashPoint {
    step: Step,
    disk: MemoryDisk,
    history: History,
}

/// A random workload that is crashed at every step.
struct Run {
    seed: u64,
    options: Options,
    random: Random,
    fixture: Fixture,
    history: Arc<Mutex<History>>,
    crash_points: Arc<Mutex<Vec<CrashPoint>>>,
    model: Model,
    points: usize,
    steps: [usize; 4],
}

fn tiny() -> Options {
    Options { segment_bytes: 1500, tail_cache_bytes: 600, group_bytes: 700, ..Options::default() }
}

/// Returns options with interval syncing.
fn interval_sync() -> Options {
    Options { sync_policy: SyncPolicy::Interval(std::time::Duration::from_millis(200)), ..tiny() }
}

impl Run {
    fn new(seed: u64, options: Options) -> Self {
        let fixture = Fixture::new(options);
        let mut run = Self {
            seed,
            options,
            random: Random::from_seed(seed),
            fixture,
            history: Arc::default(),
            crash_points: Arc::default(),
            model: Model::default(),
            points: 0,
            steps: [0; 4],
        };
        run.observe();
        run
    }

    fn observe(&mut self) {
        let (history, crash_points) = (Arc::clone(&self.history), Arc::clone(&self.crash_points));
        self.fixture.disk.observe(Arc::new(move |step, disk: &MemoryDisk| {
            let history = history.lock().clone();
            crash_points.lock().push(CrashPoint { step, disk: disk.copy(), history });
        }));
    }

    fn record(&mut self, request: Request) {
        self.model.apply(&request);
        self.history.lock().requests.push(request);
    }

    /// Marks all requests so far as acknowledged at the moment when the log acknowledges them.
    fn track_acknowledgment(&self) {
        let history = Arc::clone(&self.history);
        let requested = history.lock().requests.len();
        self.fixture.log.append(
            Vec::new(),
            Box::new(move |result| {
                if result.is_ok() {
                    let mut history = history.lock();
                    history.acknowledged = history.acknowledged.max(requested);
                    let other = history.requests[..requested].iter().rposition(|it| !matches!(it, Request::Entry(_)));
                    history.synced = history.synced.max(other.map_or(0, |at| at + 1));
                }
            }),
        );
    }

    /// Sends a request that has its own response, without waiting for the response.
    fn send(&self, request: impl Future<Output = Result<(), Error>> + Send + 'static) {
        let mut request = Box::pin(request);
        // The first poll enqueues the request, so requests keep their order.
        let waker = Waker::noop();
        if request.as_mut().poll(&mut Context::from_waker(waker)).is_pending() {
            self.fixture.executor.spawn_thread("request", Box::pin(async move { request.await.unwrap() })).unwrap();
        }
    }

    fn below(&self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    fn append(&mut self) {
        let (term, last) = (self.model.vote.term.max(1), self.model.last.map_or(0, |last| last.index));
        let mut added = Vec::new();
        for index in last + 1..=last + 1 + self.below(4) {
            let size = if self.below(30) == 0 { 3000 } else { self.below(250) };
            added.push(entry(term, index, usize::try_from(size).unwrap()));
        }
        for entry in &added {
            self.record(Request::Entry(entry.clone()));
        }
        self.fixture.log.append(added, Box::new(drop));
    }

    fn vote(&mut self) {
        let vote = Vote { term: self.model.vote.term + 1, node: self.below(3), committed: self.below(2) == 0 };
        self.record(Request::Vote(vote));
        let log = self.fixture.log.clone();
        self.send(async move { log.save_vote(vote).await });
    }

    fn truncate(&mut self) {
        let Some(last) = self.model.last else { return };
        let purged = self.model.purged.map_or(0, |purged| purged.index);
        let keep = purged + self.below(last.index - purged + 1);
        let found = self.model.entries.iter().find(|entry| entry.id.index == keep);
        let kept = found.map(|entry| entry.id).or(self.model.purged);
        // The entries after a truncation come from a new leader.
        self.vote();
        self.record(Request::Truncate(kept));
        let log = self.fixture.log.clone();
        self.send(async move { log.truncate_after(kept).await });
    }

    fn purge(&mut self) {
        let Some(last) = self.model.last else { return };
        let upto = if self.below(8) == 0 {
            id(self.model.vote.term + 1, last.index + 1 + self.below(20))
        } else {
            let entries = &self.model.entries;
            match entries.get(usize::try_from(self.below(entries.len() as u64 + 1)).unwrap()) {
                Some(entry) => entry.id,
                None => return,
            }
        };
        self.record(Request::Purge(upto));
        let log = self.fixture.log.clone();
        self.send(async move { log.purge(upto).await });
    }

    fn snapshot(&mut self) {
        let Some(last) = self.model.last else { return };
        let name = format!("snapshot-{}", last.index);
        self.record(Request::Snapshot(last, name.clone()));
        let log = self.fixture.log.clone();
        self.send(async move { log.save_snapshot_pointer(last, &name).await });
    }

    fn remove(&mut self) {
        self.fixture.executor.run_until_idle();
        let purged = self.model.purged.map_or(0, |purged| purged.index);
        let mut segments = self.fixture.log.segments();
        segments.retain(|segment| segment.sealed && !segment.bodies_only);
        // A segment without entries must not be removed before its predecessors, because the next segment depends on
        // it.
        let mut reached = 0;
        let free = |segment: &&SegmentInfo| {
            reached = reached.max(segment.last.unwrap_or(0));
            reached <= purged
        };
        let free: Vec<SegmentInfo> = segments.iter().filter(free).copied().collect();
        self.fixture.run(self.fixture.log.remove_segments(free)).unwrap();
    }

    fn insert(&mut self) {
        let entry = 100_000 + self.below(1000);
        let bodies: Vec<Body> = (0..1 + self.below(4))
            .map(|part| {
                // Derive the content from the position, because a part must be the same every time it is inserted.
                let bytes = vec![u8::try_from(part).unwrap(); usize::try_from((entry * 31 + part * 97) % 500).unwrap()];
                Body { entry, part: u16::try_from(part).unwrap(), time: entry, bytes: bytes.into() }
            })
            .collect();
        self.fixture.run(self.fixture.log.insert_bodies(bodies.clone())).unwrap();
        let mut history = self.history.lock();
        history.bodies.retain(|body| body.entry != entry);
        history.bodies.extend(bodies);
    }

    /// Crashes the process, possibly with requests in flight, and continues on the recovered log.
    fn restart(&mut self) {
        let history = self.history.lock().clone();
        let disk = self.fixture.disk.process_crash();
        self.fixture.disk.fence();
        self.fixture.executor.crash();
        self.crash_points.lock().clear();
        self.fixture = Fixture::on(disk, self.options);
        self.model = Model::of(&self.fixture.log, &self.fixture.executor);
        let prefix = history
            .matching_prefix(&self.model, history.acknowledged)
            .expect("a restart recovers a prefix of the requests");
        let mut kept = self.history.lock();
        kept.requests.truncate(prefix);
        (kept.acknowledged, kept.synced) = (prefix, prefix);
        drop(kept);
        self.observe();
    }

    fn step(&mut self) {
        match self.below(40) {
            0..16 => self.append(),
            16..19 => self.vote(),
            19..22 => self.truncate(),
            22..25 => self.purge(),
            25..27 => self.snapshot(),
            27 => {
                let node = self.below(1000);
                self.record(Request::NodeId(node));
                let log = self.fixture.log.clone();
                self.send(async move { log.save_node_id(node).await });
            }
            28 => self.remove(),
            29 => self.insert(),
            30..33 => {
                if let Some(last) = self.model.last {
                    self.fixture.log.save_committed(last);
                    self.fixture.log.applied(last.index);
                }
            }
            33 => {
                self.fixture.executor.run_until_idle();
                let clock = self.fixture.executor.runtime().clock;
                self.fixture.run(clock.sleep(std::time::Duration::from_millis(150)));
            }
            34 => self.restart(),
            35..37 => self.fixture.log.check_disk_space(),
            _ => self.fixture.executor.run_until_idle(),
        }
        self.track_acknowledgment();
        self.check_crash_points();
    }

    fn check_crash_points(&mut self) {
        let crash_points = std::mem::take(&mut *self.crash_points.lock());
        for crash_point in crash_points {
            self.steps[match crash_point.step {
                Step::Write => 0,
                Step::Sync => 1,
                Step::Name => 2,
                Step::SyncDir => 3,
            }] += 1;
            for variant in 0..3 {
                let disk = if variant == 0 {
                    crash_point.disk.process_crash()
                } else {
                    crash_point.disk.power_loss(&self.random)
                };
                self.check(disk, &crash_point, variant);
                self.points += 1;
            }
        }
    }

    fn check(&self, disk: MemoryDisk, crash_point: &CrashPoint, variant: u32) {
        let seed = self.seed;
        let case = format!(
            "seed {seed}, {:?}, variant {variant}, {} requests",
            crash_point.step,
            crash_point.history.requests.len()
        );
        let mut power_lost = variant > 0;
        let disk = if self.below(10) == 0 {
            power_lost = true;
            self.crash_during_recovery(disk, &case)
        } else {
            disk
        };
        let fixture = Fixture::try_on(disk, tiny()).unwrap_or_else(|error| panic!("{case}: {error}"));
        let found = Model::of(&fixture.log, &fixture.executor);
        let History { acknowledged, synced, .. } = crash_point.history;
        let min_prefix =
            if power_lost && self.options.sync_policy != SyncPolicy::EveryGroup { synced } else { acknowledged };
        assert!(
            crash_point.history.matching_prefix(&found, min_prefix).is_some(),
            "{case}: found {found:?}, required prefix {min_prefix}"
        );
        for body in &crash_point.history.bodies {
            let read = fixture.run(fixture.log.read_part(body.entry, body.part)).expect("an inserted body survives");
            assert_eq!(read.bytes, body.bytes, "{case}");
        }
        match self.below(10) {
            0 => check_still_writable(fixture, found, &self.random, &case),
            1 | 2 => {
                // Everything that a recovered log reports is durable, including writes that the crash caught before
                // their sync.
                let reopened = Fixture::on(fixture.disk.power_loss(&self.random), tiny());
                assert_eq!(Model::of(&reopened.log, &reopened.executor), found, "{case}, power loss after recovery");
            }
            _ => {}
        }
    }

    /// Crashes again during recovery.
    fn crash_during_recovery(&self, disk: MemoryDisk, case: &str) -> MemoryDisk {
        let crash_points = Arc::new(Mutex::new(vec![disk.copy()]));
        let seen = Arc::clone(&crash_points);
        disk.observe(Arc::new(move |_, disk: &MemoryDisk| seen.lock().push(disk.copy())));
        Fixture::try_on(disk, tiny()).unwrap_or_else(|error| panic!("{case}, first recovery: {error}"));
        let crash_points = crash_points.lock();
        let chosen = usize::try_from(self.below(crash_points.len() as u64)).unwrap();
        crash_points[chosen].power_loss(&self.random)
    }
}

/// Checks that a recovered log accepts new entries, and that they survive the next power loss.
fn check_still_writable(fixture: Fixture, mut model: Model, random: &Random, case: &str) {
    let term = model.last.map_or(1, |last| last.term.max(model.vote.term) + 1);
    let next = model.last.map_or(0, |last| last.index) + 1;
    for index in next..next + 6 {
        let added = entry(term, index, 100);
        fixture.run(fixture.log.append_synced(vec![added.clone()])).unwrap_or_else(|error| panic!("{case}: {error}"));
        model.apply(&Request::Entry(added));
    }
    let reopened = Fixture::on(fixture.disk.power_loss(random), tiny());
    assert_eq!(Model::of(&reopened.log, &reopened.executor), model, "{case}, second recovery");
}

/// Tests at least `wanted` crash points, and returns how many there were after each kind of step.
fn crash_everywhere(options: Options, wanted: usize) -> [usize; 4] {
    let (mut points, mut steps, mut seed) = (0, [0; 4], 0);
    while points < wanted {
        let mut run = Run::new(seed, options);
        for _ in 0..60 {
            run.step();
        }
        run.fixture.executor.run_until_idle();
        run.check_crash_points();
        points += run.points;
        for (all, some) in steps.iter_mut().zip(run.steps) {
            *all += some;
        }
        seed += 1;
    }
    println!(
        "{points} crash points in {seed} runs; crashes after writes, syncs, directory changes, directory syncs: \
         {steps:?}"
    );
    steps
}

#[test]
fn ten_thousand_crash_points_lose_nothing_that_was_synced() {
    let steps = crash_everywhere(tiny(), 12_000);
    assert!(steps.iter().all(|count| *count > 50), "every kind of step has crash points: {steps:?}");
}

#[test]
fn a_log_with_interval_sync_recovers_a_prefix() {
    let steps = crash_everywhere(interval_sync(), 4_000);
    assert!(steps.iter().all(|count| *count > 50), "every kind of step has crash points: {steps:?}");
}
