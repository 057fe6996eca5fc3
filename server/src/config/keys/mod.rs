//! The table of configuration keys: the single source of their names, descriptions, defaults and ranges.
//!
//! It drives loading, validation, `config print`, `config example` and the command line. A key that is not listed here
//! does not exist. KubeMQ keys that have no effect here yet are in `super::legacy`.

use super::key::Key;

/// Defines a static for each key and `SECTION`, the list of them, so that no key can be left out of the list.
macro_rules! keys {
    ($($key:ident {
        name: $name:literal,
        aliases: $aliases:expr,
        env: $env:expr,
        kind: $kind:expr,
        $(deletes_data: $deletes_data:literal,)?
        default: $default:expr,
        doc: $doc:expr,
        since: $since:expr,
    })*) => {
        use crate::config::key::Key;

        $(
            #[doc = concat!("The key `", $name, "`.")]
            pub static $key: Key = Key {
                aliases: $aliases,
                env: $env,
                $(deletes_data: $deletes_data,)?
                default: $default,
                since: $since,
                ..Key::new($name, $kind, $doc)
            };
        )*
        pub(super) static SECTION: &[&Key] = &[$(&$key),*];
    };
}

mod amqp;
mod backup;
mod bucket;
mod cluster;
mod kafka;
mod limits;
mod listeners;
mod process;
mod routing;
mod security;
mod store;
mod telemetry;

pub use self::amqp::*;
pub use self::backup::*;
pub use self::bucket::*;
pub use self::cluster::*;
pub use self::kafka::*;
pub use self::limits::*;
pub use self::listeners::*;
pub use self::process::*;
pub use self::routing::*;
pub use self::security::*;
pub use self::store::*;
pub use self::telemetry::*;

/// Returns all keys, in display order.
pub fn all() -> impl Iterator<Item = &'static Key> {
    [
        store::SECTION,
        bucket::SECTION,
        backup::SECTION,
        listeners::SECTION,
        kafka::SECTION,
        amqp::SECTION,
        security::SECTION,
        routing::SECTION,
        cluster::SECTION,
        telemetry::SECTION,
        limits::SECTION,
        process::SECTION,
    ]
    .into_iter()
    .flatten()
    .copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_defaults_are_valid() {
        let mut names = BTreeSet::new();
        for key in all() {
            for name in key.names().map(str::to_ascii_lowercase).chain(key.env.iter().map(|&env| env.to_owned())) {
                assert!(names.insert(name.clone()), "{name} is used by two keys");
            }
            assert!(key.default.is_empty() || key.parse(key.default).is_ok(), "{}", key.name);
            assert!(key.about.ends_with('.') && !key.since.is_empty(), "{}", key.name);
        }
    }

    #[test]
    fn protocol_defaults_to_the_newest_version() {
        assert_eq!(PROTOCOL.default, kubemq_broker::NEWEST_LEVEL.to_string());
    }

    #[test]
    fn values_are_parsed_or_rejected() {
        let ok = |key: &Key, text: &str| key.parse(text).map(|value| value.to_string()).map_err(|it| it.message);
        let no = |text: &str| Err::<String, String>(text.to_owned());
        let yes = |text: &str| Ok::<String, String>(text.to_owned());
        let rows = [
            (&GRPC_PORT, "50001", yes("50001")),
            (&GRPC_PORT, "0", yes("0")),
            (&GRPC_PORT, "70000", no("port 70000 is invalid, it must be 1 to 65535, or 0 for any free port")),
            (&GRPC_PORT, "-1", no("port -1 is invalid, it must be 1 to 65535, or 0 for any free port")),
            (&GRPC_PORT, "x", no("port \"x\" is invalid, it must be a number")),
            (&GRPC_BIND, "::1", yes("::1")),
            (&GRPC_BIND, "[::]", yes("::")),
            (&GRPC_BIND, "localhost", no("\"localhost\" is not the address of a network interface, such as 127.0.0.1")),
            (&QUEUE_DELAY, "0", yes("0")),
            (&QUEUE_DELAY, " 7 ", yes("7")),
            (&QUEUE_DELAY, "-1", no("MaxDelaySeconds cannot be negative, it is -1")),
            (&QUEUE_DELAY, "2147483648", no("2147483648 is out of bounds, it must be 0 to 2147483647 seconds")),
            (&QUEUE_DELAY, "1.5", no("\"1.5\" is not a whole number of seconds")),
            (&QUEUE_DELAY, "1h30m", yes("5400")),
            (&QUEUE_DELAY, "-1s", no("MaxDelaySeconds cannot be negative, it is -1s")),
            (&RETENTION, "7d", yes("10080")),
            (&RETENTION, "90s", no("\"90s\" is not a whole number of minutes")),
            (&FLUSH_INTERVAL, "2s", yes("2000")),
            (&QUEUE_MESSAGES, "1.024e+03", yes("1024")),
            (&TAIL_CACHE, "1048576", yes("1048576")),
            (&TAIL_CACHE, "2 MiB", yes("2097152")),
            (&TAIL_CACHE, "1gb", yes("1073741824")),
            (&TAIL_CACHE, "4KiB", no("4KiB is out of bounds, it must be 1MiB to 64GiB")),
            (
                &TAIL_CACHE,
                "99999999999999999999GiB",
                no("\"99999999999999999999GiB\" is not a size, such as 1048576, 512KiB, 64MiB or 2GiB"),
            ),
            (&TAIL_CACHE, "MiB", no("\"MiB\" is not a size, such as 1048576, 512KiB, 64MiB or 2GiB")),
            (&TAIL_CACHE, "5 parsecs", no("\"5 parsecs\" is not a size, such as 1048576, 512KiB, 64MiB or 2GiB")),
            (&LOG_LEVEL, "2", yes("info")),
            (&LOG_LEVEL, "INFO", yes("info")),
            (&LOG_LEVEL, "Warning", yes("warn")),
            (&LOG_LEVEL, "6", no("6 is not a log level: 0 to 5")),
            (&LOG_LEVEL, "loud", no("\"loud\" is not one of trace, debug, info, warn, error, fatal")),
            (&LOG_FORMAT, "xml", no("\"xml\" is not one of auto, text, json")),
            (&DATA, "", no("cannot be empty")),
        ];
        for (key, text, expected) in rows {
            assert_eq!(ok(key, text), expected, "{} = {text}", key.name);
        }
    }
}
