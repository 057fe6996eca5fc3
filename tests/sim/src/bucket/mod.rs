//! An object store that is slow, fails, hangs, loses responses, returns wrong bytes, lists too little or late, and runs
//! full. Its [`Ledger`] judges every change that a node makes.

mod ledger;
mod objects;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_runtime::Random;
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};
use parking_lot::{Mutex, MutexGuard};

pub(crate) use self::ledger::{KEPT_BACKUPS, Ledger};
pub(crate) use self::objects::Objects;
use crate::run::PlantedBug;
use crate::world::{Incarnation, Simulation, World};

const MAX_LATENCY_MILLIS: u64 = 30;
/// A back end gives up on a stalled request within this time.
const MAX_STALL_MILLIS: u64 = 6_000;
/// How long after its failure a write may still take effect.
const MAX_LATENESS_MILLIS: u64 = 2_000;
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What goes wrong with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BucketFault {
    /// It fails without an effect.
    Unavailable,
    /// It is denied.
    Denied,
    /// It fails after some seconds, and not before an outage of this kind has ended.
    Hang,
    /// It takes effect, but fails.
    LostResponse,
    /// It fails, and takes effect later.
    LateEffect,
    /// A read finds no object, and an upload is acknowledged but not stored.
    Missing,
    /// A read returns wrong bytes, and an upload stores them.
    WrongBytes,
}

impl BucketFault {
    pub(crate) fn draw(random: &Random) -> Self {
        match random.below(7) {
            0 => Self::Unavailable,
            1 => Self::Denied,
            2 => Self::Hang,
            3 => Self::LostResponse,
            4 => Self::LateEffect,
            5 => Self::Missing,
            _ => Self::WrongBytes,
        }
    }
}

/// Which requests have a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// None.
    Healthy,
    /// This many per hundred, of any kind.
    Flaky(u64),
    /// All.
    Outage(BucketFault),
}

/// What a successful listing shows. This is independent of the [`Health`].
#[derive(Clone)]
pub(crate) enum Listing {
    /// What the bucket holds.
    Exact,
    /// About half of that.
    Short,
    /// Nothing.
    Empty,
    /// What it held earlier.
    Late(Objects),
}

/// The bucket of one world. Clones share it.
#[derive(Clone)]
pub(crate) struct SimBucket(Arc<Inner>);

struct Inner {
    world: World,
    harness: Arc<Incarnation>,
    random: Random,
    planted_bug: PlantedBug,
    health: Mutex<Health>,
    listing: Mutex<Listing>,
    /// The max total size of the objects.
    capacity: Mutex<Option<usize>>,
    ledger: Mutex<Ledger>,
}

impl SimBucket {
    pub(crate) fn new(simulation: &Simulation, planted_bug: PlantedBug) -> Self {
        Self(Arc::new(Inner {
            world: simulation.world(),
            harness: simulation.harness(),
            random: simulation.world().random("bucket"),
            planted_bug,
            health: Mutex::new(Health::Healthy),
            listing: Mutex::new(Listing::Exact),
            capacity: Mutex::default(),
            ledger: Mutex::default(),
        }))
    }

    /// Returns the back end of a node.
    pub(crate) fn connect(&self, node: usize) -> Arc<dyn Bucket> {
        Arc::new(Connection { bucket: Arc::clone(&self.0), node })
    }

    pub(crate) fn set_health(&self, health: Health) {
        self.0.world.trace(0, format_args!("bucket is {health:?}"));
        *self.0.health.lock() = health;
    }

    pub(crate) fn set_listing(&self, listing: Listing) {
        *self.0.listing.lock() = listing;
    }

    /// Lets the bucket hold only as much as it does now, or lifts that limit.
    pub(crate) fn set_full(&self, is_full: bool) {
        self.0.world.trace(0, format_args!("bucket is full: {is_full}"));
        *self.0.capacity.lock() = is_full.then(|| self.ledger().objects().bytes());
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.ledger.lock()
    }
}

impl Inner {
    async fn sleep_up_to(&self, max_millis: u64) {
        self.world.sleep(Duration::from_micros(1 + self.random.below(1000 * max_millis))).await;
    }

    fn health(&self) -> Health {
        *self.health.lock()
    }

    /// Carries a request to the bucket. Returns the fault that is still to come, if any.
    async fn arrive(&self) -> Result<Option<BucketFault>, BucketError> {
        self.sleep_up_to(MAX_LATENCY_MILLIS).await;
        let fault = match self.health() {
            Health::Flaky(percent) if self.random.below(100) < percent => BucketFault::draw(&self.random),
            Health::Outage(fault) => fault,
            Health::Healthy | Health::Flaky(_) => return Ok(None),
        };
        self.ledger.lock().stats.faults += 1;

        match fault {
            BucketFault::Unavailable => Err(BucketError::Unavailable("injected failure".to_owned())),
            BucketFault::Denied => Err(BucketError::Denied("injected denial".to_owned())),
            BucketFault::Hang => {
                self.sleep_up_to(MAX_STALL_MILLIS).await;
                while self.health() == Health::Outage(BucketFault::Hang) {
                    self.world.sleep(HANG_POLL_INTERVAL).await;
                }
                Err(BucketError::Unavailable("injected stall".to_owned()))
            }
            _ => Ok(Some(fault)),
        }
    }

    /// Carries a response back.
    async fn respond(&self, fault: Option<BucketFault>) -> Result<(), BucketError> {
        self.sleep_up_to(MAX_LATENCY_MILLIS).await;

        if matches!(fault, Some(BucketFault::LostResponse | BucketFault::LateEffect)) {
            return Err(BucketError::Unavailable("injected loss of the response".to_owned()));
        }
        Ok(())
    }

    fn check_capacity(&self, name: &str, content: &Bytes) -> Result<(), BucketError> {
        let Some(capacity) = *self.capacity.lock() else { return Ok(()) };
        let ledger = self.ledger.lock();
        let replaced = ledger.objects().0.get(name).map_or(0, Bytes::len);

        if ledger.objects().bytes() - replaced + content.len() > capacity {
            return Err(BucketError::Unavailable("injected lack of space".to_owned()));
        }
        Ok(())
    }

    fn page(&self, folder: &str, after: &str, max: usize) -> Vec<ObjectInfo> {
        let exact = self.ledger.lock().objects().page(folder, after, max);

        match &*self.listing.lock() {
            Listing::Exact => exact,
            Listing::Short => exact.into_iter().filter(|_| self.random.below(2) == 0).collect(),
            Listing::Empty => Vec::new(),
            Listing::Late(earlier) => earlier.page(folder, after, max),
        }
    }

    /// Flips a bit, or cuts off the end.
    fn corrupt(&self, content: &Bytes) -> Bytes {
        if content.is_empty() {
            return Bytes::new();
        }

        let position = self.random.below(content.len() as u64) as usize;
        if self.random.below(2) == 0 {
            return content.slice(..position);
        }

        let mut changed = content.to_vec();
        changed[position] ^= 1;
        changed.into()
    }

    fn check(&self, result: Result<(), String>) {
        if let Err(reason) = result {
            self.world.fail(reason);
        }
    }
}

struct Connection {
    bucket: Arc<Inner>,
    node: usize,
}

impl Connection {
    /// Stores an object, or deletes it if there is no content. A late effect outlives the node.
    fn change(&self, name: &str, content: Option<Bytes>, fault: Option<BucketFault>) {
        let bucket = Arc::clone(&self.bucket);
        let name = name.to_owned();
        let node = self.node;
        let apply = move || {
            let size = content.as_ref().map(Bytes::len);
            bucket.world.trace(node, format_args!("bucket sets {name} to {size:?} bytes, fault {fault:?}"));
            let result = bucket.ledger.lock().change(&name, content);
            bucket.check(result);
        };

        if fault != Some(BucketFault::LateEffect) {
            apply();
            return;
        }

        let bucket = Arc::clone(&self.bucket);
        let late = async move {
            bucket.sleep_up_to(MAX_LATENESS_MILLIS).await;
            apply();
        };
        self.bucket.world.spawn(&self.bucket.harness, "late write", Box::pin(late));
    }
}

#[async_trait]
impl Bucket for Connection {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let allowed = self.bucket.ledger.lock().begin_put(self.node, name, &content);
        self.bucket.check(allowed);
        let fault = self.bucket.arrive().await?;
        self.bucket.check_capacity(name, &content)?;

        // A corrupt marker needs an operator, and a corrupt manifest is listed before its writer can notice.
        let holds_messages = !name.ends_with(".json");
        match fault {
            Some(BucketFault::Missing) => {}
            Some(BucketFault::WrongBytes) if holds_messages => {
                self.change(name, Some(self.bucket.corrupt(&content)), fault);
            }
            _ => self.change(name, Some(content), fault),
        }
        self.bucket.respond(fault).await
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let fault = self.bucket.arrive().await?;
        let found = self.bucket.ledger.lock().objects().read(name, &range);
        self.bucket.respond(fault).await?;

        let content = found?;
        match fault {
            Some(BucketFault::Missing) => Err(BucketError::NotFound),
            Some(BucketFault::WrongBytes) => Ok(self.bucket.corrupt(&content)),
            _ if self.bucket.planted_bug == PlantedBug::UnreadUpload => Ok(content),
            _ => {
                self.bucket.ledger.lock().record_read(name, range.start, &content);
                Ok(content)
            }
        }
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        let allowed = self.bucket.ledger.lock().check_writer(self.node, name);
        self.bucket.check(allowed);
        let fault = self.bucket.arrive().await?;

        self.change(name, None, fault);
        self.bucket.respond(fault).await
    }

    async fn list(&self, folder: &str, after: &str, max: usize) -> Result<Vec<ObjectInfo>, BucketError> {
        let fault = self.bucket.arrive().await?;
        let page = self.bucket.page(folder, after, max);
        self.bucket.respond(fault).await?;

        Ok(page)
    }
}
