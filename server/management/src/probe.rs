//! Tries each operation that the broker needs of its bucket, on objects of its own, and explains the one that fails.

use std::time::Duration;

use bytes::Bytes;
use kubemq_gateway::{Error, Session};
use kubemq_replica::bucket::{BucketHandle, NotOwner};
use kubemq_runtime::{Instant, Runtime};
use kubemq_storage::bucket::{Bucket as _, BucketError};

/// The size of the large object, which is that of a piece of a backup.
pub const PROBE_BYTES: usize = 8 << 20;
/// The time for all operations before the deletion.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// The further time for the deletion.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Nothing else writes to this folder, or reads it.
const FOLDER: &str = "checks";
const FIRST_CONTENT: &[u8] = b"written by kubemq bucket check";
const SECOND_CONTENT: &[u8] = b"replaced by kubemq bucket check";

/// What the broker needs of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Writing a small object.
    Write,
    /// Listing it.
    List,
    /// Reading it, as a whole and in part.
    Read,
    /// Learning that an object does not exist.
    ReadMissing,
    /// Replacing the small object.
    Replace,
    /// Writing a large object, and reading it back.
    Transfer,
    /// Deleting both.
    Delete,
}

impl Operation {
    /// Returns the name in results.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::List => "list",
            Self::Read => "read",
            Self::ReadMissing => "read missing",
            Self::Replace => "replace",
            Self::Transfer => "large upload",
            Self::Delete => "delete",
        }
    }

    fn advice(self, error: &BucketError) -> &'static str {
        let is_denied = matches!(error, BucketError::Denied(_));

        match self {
            Self::Write if is_denied => {
                "check the credentials, and allow them to create objects. If a policy requires a KMS key, set \
                 bucket.kmsKey"
            }
            Self::Write => "check the `bucket` settings, the network, and that the bucket has free space",
            Self::List if is_denied => "allow the credentials to list the prefix",
            Self::List => "the store must list an object as soon as it is written",
            Self::Read if is_denied => "allow the credentials to read objects, and to use the bucket's KMS key",
            Self::Read => "the store must return any range of an object unchanged",
            Self::ReadMissing => "the store must respond with 404, or allow a listing of the name",
            Self::Replace if is_denied => {
                "allow the credentials to replace objects; in Google, that is the right to delete"
            }
            Self::Replace => "the store, and any cache before it, must return the latest content",
            Self::Transfer => {
                "small objects work, so check the size limits of the store and of any proxy, the speed of the link, \
                 and that the bucket has free space"
            }
            Self::Delete => "allow the credentials to delete objects, or old backups and events will stay",
        }
    }
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It works.
    Works,
    /// A retention policy forbids it for a while, which the broker can work with.
    Retained,
    /// What happened, and what to do.
    Failed(String),
}

/// Returns the outcomes up to the first failure, and that of the deletion. It tries nothing if the bucket may be another
/// cluster's.
///
/// # Errors
///
/// If the caller is no admin.
pub async fn try_operations(session: &Session) -> Result<Vec<(Operation, Outcome)>, Error> {
    session.require_admin()?;
    let gateway = session.gateway();
    let ownership = gateway.bucket_owner().ownership();
    let may_write = matches!(ownership, Ok(()) | Err(NotOwner::Unconfirmed | NotOwner::Bucket(_)));
    let Some(bucket) = gateway.bucket().filter(|_| may_write) else { return Ok(Vec::new()) };

    let runtime = gateway.runtime();
    let name = format!("{FOLDER}/{:016x}", runtime.random.u64());
    Ok(Probe { bucket, runtime, name }.run().await)
}

struct Probe<'a> {
    bucket: &'a BucketHandle,
    runtime: &'a Runtime,
    /// The name of the small object, with which the other names start.
    name: String,
}

impl Probe<'_> {
    async fn run(&self) -> Vec<(Operation, Outcome)> {
        use Operation::{Delete, List, Read, ReadMissing, Replace, Transfer, Write};
        let deadline = self.runtime.clock.now() + PROBE_TIMEOUT;

        // With a retention policy this ends before the large object, which would stay.
        let mut outcomes = Vec::new();
        for operation in [Write, List, Read, ReadMissing, Replace, Transfer] {
            let outcome = self.outcome_of(operation, deadline).await;
            let works = outcome == Outcome::Works;
            outcomes.push((operation, outcome));
            if !works {
                break;
            }
        }

        let is_written = outcomes.len() > 1;
        if is_written {
            outcomes.push((Delete, self.outcome_of(Delete, self.runtime.clock.now() + CLEANUP_TIMEOUT).await));
        }
        outcomes
    }

    async fn outcome_of(&self, operation: Operation, deadline: Instant) -> Outcome {
        let result = self.runtime.clock.timeout_at(deadline, Box::pin(self.attempt(operation))).await;

        match result.unwrap_or_else(|_| Err(unexpected("it did not respond in time"))) {
            Ok(()) => Outcome::Works,
            Err(BucketError::Retained(_)) => Outcome::Retained,
            Err(error) => Outcome::Failed(format!("{error}; {}", operation.advice(&error))),
        }
    }

    async fn attempt(&self, operation: Operation) -> Result<(), BucketError> {
        let name = self.name.as_str();
        let large_name = format!("{name}-large");

        match operation {
            Operation::Write => self.bucket.put(name, Bytes::from_static(FIRST_CONTENT)).await,
            Operation::List => {
                let listed = self.bucket.list(FOLDER, &name[..name.len() - 1], 16).await?;
                let is_listed = listed.iter().any(|object| object.name == name);
                if is_listed { Ok(()) } else { Err(unexpected("its listing lacks a new object")) }
            }
            Operation::Read => {
                self.compare(name, 0, FIRST_CONTENT).await?;
                self.compare(name, 8, &FIRST_CONTENT[8..]).await
            }
            Operation::ReadMissing => match self.bucket.get(&format!("{name}-missing"), 0..1).await {
                Err(BucketError::NotFound) => Ok(()),
                Err(error) => Err(error),
                Ok(_) => Err(unexpected("it returned an object that does not exist")),
            },
            Operation::Replace => {
                self.bucket.put(name, Bytes::from_static(SECOND_CONTENT)).await?;
                self.compare(name, 0, SECOND_CONTENT).await
            }
            Operation::Transfer => {
                let mut block = vec![0; 64 << 10];
                self.runtime.random.fill(&mut block);
                let content = Bytes::from(block.repeat(PROBE_BYTES / block.len()));

                self.bucket.put(&large_name, content.clone()).await?;
                self.compare(&large_name, 0, &content).await
            }
            Operation::Delete => {
                self.bucket.delete(&large_name).await?;
                self.bucket.delete(name).await
            }
        }
    }

    /// Checks that an object has exactly these bytes from `start` on.
    async fn compare(&self, name: &str, start: u64, expected: &[u8]) -> Result<(), BucketError> {
        let content = self.bucket.get(name, start..start + expected.len() as u64 + 1).await?;

        if content == expected { Ok(()) } else { Err(unexpected("it returned other bytes than were written")) }
    }
}

fn unexpected(behavior: &str) -> BucketError {
    BucketError::Unavailable(behavior.to_owned())
}
