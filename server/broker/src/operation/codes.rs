//! The operation codes and format versions with which every encoded operation starts.

/// The format version of all operations except those below.
pub(super) const VERSION: u8 = 1;
/// The format version of a publish with options. Without them, version 1 is written, which needs no level.
pub(super) const PUBLISH_VERSION: u8 = 2;
/// The format version of a publish whose options have an extension, which needs level 9.
pub(super) const EXTENDED_PUBLISH_VERSION: u8 = 3;
/// The format version of a move whose items have no arrivals, which needs no level. Version 1 can still be decoded.
pub(super) const MOVE_VERSION: u8 = 2;
/// The format version of a move with arrivals.
pub(super) const MOVE_ARRIVALS_VERSION: u8 = 3;
/// The format version of a move with arrivals and unique keys, which needs level 9.
pub(super) const MOVE_KEYS_VERSION: u8 = 4;
/// The format version in which releases are written. Version 1 can still be decoded.
pub(super) const RELEASE_VERSION: u8 = 2;
/// The format version in which drops are written. Version 1 had no reason field and always meant that the messages had
/// expired.
pub(super) const DROP_VERSION: u8 = 2;
/// The format version of a cursor move with a generation. Without one, version 1 is written, which needs no level.
pub(super) const MOVE_CURSOR_VERSION: u8 = 2;
/// The format version of an append with a codec, which needs level 6. Without one, version 1 is written.
pub(super) const APPEND_VERSION: u8 = 2;
/// The format version of an append that is part of a transaction, which needs level 6.
pub(super) const TRANSACTIONAL_APPEND_VERSION: u8 = 3;
/// The format version of an append whose records are in one part, which needs level 8.
pub(super) const WHOLE_APPEND_VERSION: u8 = 4;
/// The format version of a commit that is part of a transaction, which needs level 6.
pub(super) const TRANSACTIONAL_CURSOR_VERSION: u8 = 2;
/// The format version of the end of a transaction that starts a new producer epoch, which needs level 9.
pub(super) const END_EPOCH_VERSION: u8 = 2;
/// The format version of a change of a topic that starts or ends a mirror, which needs level 8.
pub(super) const MIRROR_TOPIC_VERSION: u8 = 2;

pub(super) const PUBLISH: u8 = 1;
pub(super) const ACK: u8 = 2;
pub(super) const MOVE: u8 = 3;
pub(super) const DROP: u8 = 4;
pub(super) const RELEASE: u8 = 5;
pub(super) const CREATE: u8 = 6;
pub(super) const DELETE: u8 = 7;
pub(super) const PURGE: u8 = 8;
pub(super) const TICK: u8 = 9;
pub(super) const DELETE_IF_IDLE: u8 = 10;
pub(super) const TRIM: u8 = 11;
pub(super) const OPEN_CURSOR: u8 = 12;
pub(super) const MOVE_CURSOR: u8 = 13;
pub(super) const REMOVE_STALE_CURSORS: u8 = 14;
pub(super) const FAIL_DELIVERY: u8 = 15;
pub(super) const RAISE: u8 = 16;
pub(super) const PUT: u8 = 17;
pub(crate) const CHAIN: u8 = 18;
pub(super) const LIMIT_CHANNELS: u8 = 19;
pub(super) const RESET_CURSOR: u8 = 20;
pub(super) const DEFER: u8 = 21;
pub(super) const CANCEL: u8 = 22;
pub(super) const FORGET_KEYS: u8 = 23;
pub(super) const ALL_OR_NONE: u8 = 24;
pub(super) const END_DELAYS: u8 = 25;
pub(super) const APPEND: u8 = 26;
pub(super) const SET_TOPIC: u8 = 27;
pub(super) const NEW_PRODUCER: u8 = 28;
pub(super) const FORGET_PRODUCERS: u8 = 29;
pub(super) const SET_CURSOR: u8 = 30;
pub(super) const NEW_COORDINATOR: u8 = 31;
pub(super) const SET_GROUP: u8 = 32;
pub(super) const RESUME_CURSOR: u8 = 33;
pub(super) const RECORD_START: u8 = 34;
pub(super) const TRIM_AFTER_SPLIT: u8 = 35;
pub(super) const ADD_PACK: u8 = 36;
pub(super) const REPLACE_PACKS: u8 = 37;
pub(super) const PACK_PART: u8 = 38;
pub(super) const SET_CLEAN_POINT: u8 = 39;
pub(super) const SPLIT_SPAN: u8 = 40;
pub(super) const INIT_TRANSACTIONS: u8 = 41;
pub(super) const BEGIN_TRANSACTION: u8 = 42;
pub(super) const END_TRANSACTION: u8 = 43;
pub(super) const ABORT_TRANSACTION: u8 = 44;
pub(super) const FORGET_IDLE_TRANSACTIONS: u8 = 45;
pub(super) const FORGET_TRANSACTIONS: u8 = 46;
pub(super) const REJECT: u8 = 47;
pub(super) const BEGIN_UPLOAD: u8 = 48;
pub(super) const OFFLOAD: u8 = 49;
pub(super) const ABANDON_UPLOADS: u8 = 50;
pub(super) const FORGET_OBJECTS: u8 = 51;
pub(super) const SET_QUOTA: u8 = 52;
pub(super) const IN_ORDER: u8 = 53;
pub(super) const COPY_RECORDS: u8 = 54;
pub(super) const SKIP_SEQUENCES: u8 = 55;
pub(super) const REWIND_CURSOR: u8 = 56;
pub(super) const SET_SOURCE_STARTS: u8 = 57;
pub(super) const JOB: u8 = 58;
pub(super) const PUT_DOCUMENTS: u8 = 62;
pub(super) const ROUTE: u8 = 63;
/// The highest code.
pub(super) const LAST_CODE: u8 = ROUTE;

/// Returns the latest format version of an operation.
pub(super) fn latest_version(code: u8) -> u8 {
    match code {
        PUBLISH => EXTENDED_PUBLISH_VERSION,
        MOVE => MOVE_KEYS_VERSION,
        RELEASE => RELEASE_VERSION,
        DROP => DROP_VERSION,
        MOVE_CURSOR => MOVE_CURSOR_VERSION,
        APPEND => WHOLE_APPEND_VERSION,
        SET_TOPIC => MIRROR_TOPIC_VERSION,
        SET_CURSOR => TRANSACTIONAL_CURSOR_VERSION,
        END_TRANSACTION => END_EPOCH_VERSION,
        _ => VERSION,
    }
}
