//! Decides which backups expire. Nothing here depends on what the bucket lists.

use kubemq_maintenance::backups::BackupId;

use super::gaps::Gap;
use super::record::Record;

impl Record {
    /// Returns this cluster's own backups that are neither running nor expired, the newest first.
    pub(super) fn kept(&self) -> Vec<BackupId> {
        let own = self.inventory.started.keys().rev().copied();

        own.filter(|id| self.inventory.running != Some(*id) && !self.expired.contains(id)).collect()
    }

    /// Takes account of an adoption and of a new URL. Either one makes a backup due.
    pub(super) fn follow_bucket(&mut self, url: &str, adopted_at: u64) {
        let has_moved = !self.url.is_empty() && self.url != url;
        if has_moved || self.adopted_at != adopted_at {
            self.start_over();
        }
        url.clone_into(&mut self.url);
        self.adopted_at = adopted_at;

        let earlier = self.inventory.started.iter().filter(|(_, started)| **started <= adopted_at);
        let earlier: Vec<BackupId> = earlier.map(|(id, _)| *id).collect();
        for id in earlier {
            if self.inventory.running == Some(id) {
                self.end_upload();
            }
            self.forget(id);
            self.expired.remove(&id);
            self.inventory.inherited.insert(id, adopted_at);
        }
    }

    /// Protects the backups from before a start of the whole cluster. Only those that `keep` alone would have kept get
    /// a new period, or none would ever expire in a cluster that restarts often.
    pub(super) fn protect(&mut self, started_at: u64, keep: usize) {
        if started_at <= self.started_at {
            return;
        }
        self.started_at = started_at;
        self.protected.extend(self.inventory.running.map(|id| (id, started_at)));

        // A clone may have a lower setting than its source had.
        let renewed = keep.max(self.keep);
        for (rank, id) in self.kept().into_iter().enumerate() {
            if rank < renewed || !self.protected.contains_key(&id) {
                self.protected.insert(id, started_at);
            }
        }
    }

    /// Expires each backup that has `keep` whole successors, unless it is protected by a start after `cutoff`.
    ///
    /// While offloaded objects are missing, no new backup is whole. Such backups replace only each other, or they would
    /// fill the bucket.
    ///
    /// If the bucket stores nothing more, only the newest `keep` of the protected ones stay. Otherwise a lower `keep`
    /// could not free a full bucket, because that setting takes a restart.
    pub(super) fn apply_retention(&mut self, keep: usize, cutoff: u64) {
        self.keep = keep;
        let max_protected = if self.has_failed_write { keep } else { usize::MAX };
        let mut whole = 0;
        let mut whole_protected = 0;
        let mut without_objects = 0;

        for id in self.kept() {
            let is_recent = self.protected.get(&id).is_some_and(|started_at| *started_at > cutoff);
            let is_protected = is_recent && whole_protected < max_protected;
            let lacks_objects = matches!(self.gaps.get(&id), Some(Gap::Objects { .. }));
            let successors = if lacks_objects { whole + without_objects } else { whole };

            if successors >= keep && !is_protected {
                self.expire(id);
            } else if lacks_objects {
                without_objects += 1;
            } else if !self.gaps.contains_key(&id) {
                whole += 1;
                whole_protected += usize::from(is_protected);
            }
        }
    }

    /// Decides that a backup is to be deleted.
    pub(super) fn expire(&mut self, id: BackupId) {
        self.expired.insert(id);
        self.gaps.remove(&id);
        self.last.take_if(|last| last.id == id);
    }

    /// Removes a backup from the inventory.
    pub(super) fn forget(&mut self, id: BackupId) {
        self.inventory.started.remove(&id);
        self.inventory.inherited.remove(&id);
        self.gaps.remove(&id);
        self.protected.remove(&id);
        self.retained.remove(&id);
        self.last.take_if(|last| last.id == id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a backup at each of these times.
    fn save(record: &mut Record, times: std::ops::RangeInclusive<u64>) {
        for time in times {
            let id = record.begin(0, time);
            record.complete(id);
        }
    }

    fn kept_after(record: &mut Record, keep: usize, cutoff: u64) -> Vec<u32> {
        record.apply_retention(keep, cutoff);
        record.kept().iter().map(|id| id.number).collect()
    }

    #[test]
    fn incomplete_backups_expire_nothing() {
        let mut record = Record::default();
        save(&mut record, 1..=6);
        for number in [1, 5, 6] {
            record.record_gap(BackupId { number, random: 0 }, Gap::Manifest);
        }

        assert_eq!(kept_after(&mut record, 2, 0), [6, 5, 4, 3]);
    }

    #[test]
    fn backups_that_lack_offloaded_objects_replace_only_each_other() {
        let mut record = Record::default();
        save(&mut record, 1..=7);
        for number in 3..=7 {
            record.record_gap(BackupId { number, random: 0 }, Gap::Objects { count: 1, first: "lost".to_owned() });
        }

        assert_eq!(kept_after(&mut record, 2, 0), [7, 6, 2, 1]);
    }

    #[test]
    fn backups_from_before_an_adoption_never_expire() {
        let mut record = Record::default();
        save(&mut record, 1..=3);
        record.follow_bucket("url", 10);
        save(&mut record, 11..=13);

        assert_eq!(kept_after(&mut record, 1, u64::MAX), [6]);
        assert_eq!(record.inventory.inherited.len(), 3);
        assert_eq!(record.expired.iter().map(|id| id.number).collect::<Vec<_>>(), [4, 5]);
    }

    #[test]
    fn a_start_protects_earlier_backups_for_a_limited_time() {
        let mut record = Record::default();
        save(&mut record, 1..=3);
        kept_after(&mut record, 3, 0);

        record.protect(10, 1);
        save(&mut record, 11..=12);
        assert_eq!(kept_after(&mut record, 1, 9), [5, 3, 2, 1]);

        record.protect(20, 1);
        save(&mut record, 21..=21);
        assert_eq!(kept_after(&mut record, 1, 9), [6, 5, 3, 2, 1]);
        assert_eq!(kept_after(&mut record, 1, 10), [6, 5]);
        assert_eq!(kept_after(&mut record, 1, 20), [6]);
    }

    #[test]
    fn a_start_also_protects_the_backup_that_was_being_completed() {
        let mut record = Record::default();
        let id = record.begin(0, 1);
        record.protect(10, 1);
        record.complete(id);
        save(&mut record, 11..=11);

        assert_eq!(kept_after(&mut record, 1, 9), [2, 1]);
    }

    #[test]
    fn a_full_bucket_keeps_no_more_protected_backups_than_the_setting_says() {
        let mut record = Record::default();
        save(&mut record, 1..=5);
        record.protect(10, 2);
        assert_eq!(kept_after(&mut record, 2, 0).len(), 5);

        record.has_failed_write = true;
        assert_eq!(kept_after(&mut record, 2, 0), [5, 4]);
    }
}
