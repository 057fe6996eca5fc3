use std::path::Path;
use std::sync::Arc;

use super::*;

#[test]
fn each_message_is_counted_once() {
    let tracker = CorruptionTracker::default();
    let cause = Unreadable::from(StorageError::NotFound { entry: 3, part: 1 });
    for sequence in [7, 7, 8, 7] {
        tracker.record_skipped(&MessageLocation { channel: "q", sequence, entry: 3, part: 1 }, &cause);
    }
    assert_eq!(tracker.skipped(), 2);
    assert!(cause.is_permanent() && !Unreadable::from(StorageError::Closed).is_permanent());
    let out_of_files = std::io::Error::from_raw_os_error(24);
    let cause = Unreadable::from(StorageError::disk("open", Path::new("1.seg"), out_of_files));
    assert!(!cause.is_permanent(), "a later read may succeed");
}

#[test]
fn a_disk_error_must_last_before_a_message_is_skipped() {
    let tracker = CorruptionTracker::default();
    let start = Instant::from_nanos(0);
    let later = start + DISK_ERROR_GRACE_PERIOD;
    let failed_read = |offset| {
        let source = Arc::new(std::io::Error::from_raw_os_error(5));
        Unreadable::from(StorageError::Unreadable { path: "1.seg".into(), offset, source })
    };
    assert!(!tracker.may_skip(&failed_read(100), start));
    assert!(!tracker.may_skip(&failed_read(100), start));
    assert!(tracker.may_skip(&failed_read(100), later));
    assert!(!tracker.may_skip(&failed_read(200), later), "this read has not failed before");
    assert!(!tracker.may_skip(&failed_read(100), start + DISK_ERROR_MEMORY), "this is another outage");
    let failed_open =
        |kind: std::io::ErrorKind| Unreadable::from(StorageError::disk("open", Path::new("2.seg"), kind.into()));
    assert!(!tracker.may_skip(&failed_open(std::io::ErrorKind::TimedOut), start));
    assert!(tracker.may_skip(&failed_open(std::io::ErrorKind::NotFound), start));
}

#[test]
fn messages_beyond_the_remembered_limit_are_counted_each_time() {
    let tracker = CorruptionTracker::default();
    let skip = |sequence: usize| {
        let location = MessageLocation { channel: "q", sequence: sequence as u64, entry: 1, part: 1 };
        tracker.record_skipped(&location, &Unreadable::Content("nothing".to_owned()));
        usize::try_from(tracker.skipped()).unwrap()
    };
    for sequence in 0..MAX_REPORTED {
        assert_eq!(skip(sequence), sequence + 1);
    }
    assert_eq!((skip(0), skip(MAX_REPORTED - 1)), (MAX_REPORTED, MAX_REPORTED), "known");
    assert_eq!((skip(MAX_REPORTED), skip(MAX_REPORTED)), (MAX_REPORTED + 1, MAX_REPORTED + 2), "not remembered");
}
