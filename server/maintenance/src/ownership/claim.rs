//! What the catalog and the bucket record about the bucket's owner, and what follows from comparing them.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_replica::bucket::{BucketHandle, NotOwner};
use kubemq_storage::bucket::BucketError;
use serde::{Deserialize, Serialize};

use super::versions;

/// The name of the marker in the bucket.
pub const MARKER: &str = "owner.json";
/// A former leader's write of the marker may arrive late, so earlier tokens remain valid.
const KEPT_TOKENS: usize = 16;

/// The cluster's claim to the bucket, in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    /// Random, and new with every adoption.
    pub(super) id: String,
    /// The id of the claim that the adoption replaced.
    #[serde(default)]
    pub(super) replaced: Option<String>,
    /// The id of the cluster that made the claim.
    pub(super) cluster: String,
    /// The cluster time of the adoption, or 0 if the bucket had no owner before.
    pub(super) adopted_at: u64,
    /// The latest tokens, oldest first. A token is committed before it is written.
    pub(super) tokens: Vec<String>,
    /// The newest token at each of the latest starts of the whole cluster. Such a start may be that of a clone.
    pub(super) started_from: Vec<String>,
    /// The cluster time of the latest such start.
    #[serde(default)]
    pub(super) started_at: u64,
    /// Whether a marker has been read back, so that its absence is a fault.
    pub(super) is_written: bool,
    /// The id of each member's data directory.
    pub(super) directories: BTreeMap<u64, u64>,
}

impl Claim {
    /// Adds a token. The one that is in the bucket stays, however many writes fail.
    pub(super) fn add_token(&mut self, token: String, marker: Option<&Marker>) {
        self.tokens.push(token);
        if self.tokens.len() > KEPT_TOKENS {
            let is_oldest_in_use = marker.is_some_and(|marker| marker.token == self.tokens[0]);
            self.tokens.remove(usize::from(is_oldest_in_use));
        }
    }

    pub(super) fn record_start(&mut self, now: u64) {
        self.started_at = now;
        self.started_from.extend(self.tokens.last().cloned());
        if self.started_from.len() > KEPT_TOKENS {
            self.started_from.remove(0);
        }
    }

    /// Returns the marker with the newest token.
    pub(super) fn marker(&self) -> Marker {
        let token = self.tokens.last().cloned().unwrap_or_default();
        let started_from = self.started_from.clone();

        Marker { cluster: self.cluster.clone(), claim: self.id.clone(), token, started_from, voids: None }
    }

    /// Returns whether a marker voids the previous claim, and arrived only after the adoption.
    pub(super) fn supersedes(&self, marker: &Marker) -> bool {
        marker.voids.is_some() && marker.voids == self.replaced
    }

    /// Checks that the marker is one of this claim.
    pub(super) fn check(&self, marker: Option<&Marker>) -> Result<(), NotOwner> {
        match marker {
            Some(marker) if self.supersedes(marker) => Err(NotOwner::Unconfirmed),
            Some(marker) if !self.tokens.contains(&marker.token) => Err(NotOwner::Foreign),
            _ if !self.is_written => Err(NotOwner::Unconfirmed),
            Some(_) => Ok(()),
            None => Err(NotOwner::MarkerMissing),
        }
    }
}

/// The object that names the bucket's owner. The default names none, so every cluster takes it for another's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    pub(super) cluster: String,
    pub(super) claim: String,
    pub(super) token: String,
    pub(super) started_from: Vec<String>,
    /// In a marker without an owner, the claim that two copies of a cluster have used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) voids: Option<String>,
}

impl Marker {
    pub(super) async fn read(bucket: &BucketHandle) -> Result<Option<Self>, BucketError> {
        Ok(versions::read(bucket).await?.map(|json| serde_json::from_slice(&json).unwrap_or_default()))
    }

    pub(super) async fn write(&self, bucket: &BucketHandle) -> Result<(), BucketError> {
        let json = serde_json::to_vec(self).unwrap_or_default();
        versions::write(bucket, Bytes::from(json)).await
    }
}

/// What a member publishes about its access to the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberAccess {
    /// Whether it found the cluster's marker.
    pub(super) has_read_marker: bool,
    pub(super) directory: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_writes_never_push_out_the_token_that_is_in_the_bucket() {
        let mut claim = Claim { is_written: true, ..Claim::default() };
        claim.add_token("written".to_owned(), None);
        let marker = claim.marker();

        for attempt in 0..3 * KEPT_TOKENS {
            claim.add_token(attempt.to_string(), Some(&marker));
        }

        assert_eq!(claim.tokens.len(), KEPT_TOKENS);
        assert_eq!(claim.check(Some(&marker)), Ok(()));
        assert_eq!(claim.check(Some(&Marker::default())), Err(NotOwner::Foreign));
        assert_eq!(claim.check(None), Err(NotOwner::MarkerMissing));
    }
}
