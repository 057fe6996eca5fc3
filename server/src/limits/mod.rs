//! Checks `deploy/manual/limits.md` and `server/LIMITS.md` against the code.
//!
//! Each limit is defined where it is used. A new one gets a row on one of those pages and, unless it is a setting, one
//! in [`constants`].

mod constants;

use std::time::Duration;

use kubemq_schema::quantities::grouped;

use crate::config::key::Kind;
use crate::config::keys;
use crate::reference::LIMITS;

/// The limits that users meet, and the internal ones.
const PAGES: [&str; 2] = [LIMITS, include_str!("../../LIMITS.md")];

/// Numeric keys that are defaults or intervals, not limits.
const NOT_LIMITS: [&str; 12] = [
    "workerThreads",
    "workers.maxThreads",
    "workers.busyPercent",
    "cluster.electionTimeoutMilliseconds",
    "cluster.protocol",
    "cluster.size",
    "kafka.defaultPartitions",
    "queue.defaultWaitTimeoutSeconds",
    "queue.defaultVisibilitySeconds",
    "rest.cors.maxAge",
    "authorization.autoReload",
    "routing.autoReload",
];

/// A constant with its unit.
#[derive(Clone, Copy)]
enum Quantity {
    Count(u64),
    Bytes(u64),
    Time(Duration),
}

impl Quantity {
    /// Returns the value as the page writes it.
    fn text(self) -> String {
        match self {
            Self::Count(count) => grouped(count),
            Self::Bytes(bytes) => {
                let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
                let (size, unit) = units.into_iter().find(|(size, _)| bytes % size == 0).unwrap_or((1, "bytes"));
                format!("{} {unit}", bytes / size)
            }
            Self::Time(time) if time.subsec_nanos() > 0 => format!("{} ms", time.as_millis()),
            Self::Time(time) => {
                let seconds = time.as_secs();
                let units = [(86_400, "days"), (3600, "hours"), (60, "minutes")];
                let largest = units.into_iter().find(|(size, _)| seconds > *size && seconds % size == 0);
                let (size, unit) = largest.unwrap_or((1, "s"));
                format!("{} {unit}", seconds / size)
            }
        }
    }
}

/// A row of the pages' tables.
#[derive(Debug, PartialEq)]
struct Row {
    description: &'static str,
    value: &'static str,
}

impl Row {
    fn is_setting(&self) -> bool {
        self.value.starts_with('`')
    }
}

fn rows() -> impl Iterator<Item = Row> {
    let lines = PAGES.into_iter().flat_map(str::lines);
    let lines = lines.filter(|line| line.starts_with("| ") && !line.starts_with("| Limit |"));

    lines.map(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        Row { description: cells[1], value: cells[2] }
    })
}

/// Returns the row with exactly this description, or else the only one that starts with it.
fn row_named(words: &str) -> Row {
    let mut found: Vec<Row> = rows().filter(|row| row.description.starts_with(words)).collect();
    if found.len() > 1 {
        found.retain(|row| row.description == words);
    }

    assert_eq!(found.len(), 1, "\"{words}\" must name one row of limits.md or LIMITS.md");
    found.remove(0)
}

#[test]
fn every_fixed_limit_has_the_value_of_its_constant() {
    let mut unchecked: Vec<Row> = rows().filter(|row| !row.is_setting()).collect();

    for (words, constant) in constants::EVERY_BUILD.iter().chain(constants::KAFKA_PORT) {
        let row = row_named(words);
        assert_eq!(row.value, constant.text(), "correct \"{words}\" in limits.md or LIMITS.md");
        unchecked.retain(|other| *other != row);
    }

    if cfg!(feature = "kafka-listener") {
        assert!(unchecked.is_empty(), "add these to constants.rs: {unchecked:?}");
    }
}

#[test]
fn every_setting_that_is_a_limit_is_listed_once() {
    let mut unchecked: Vec<&str> = rows().filter(Row::is_setting).map(|row| row.value).collect();

    for key in keys::all() {
        let is_numeric = matches!(key.kind, Kind::Number { .. } | Kind::Bytes { .. } | Kind::BytesOrAuto { .. });
        if !is_numeric || NOT_LIMITS.contains(&key.name) {
            continue;
        }

        let value = format!("`{}`", key.name);
        let index = unchecked.iter().position(|listed| *listed == value);
        unchecked.remove(index.unwrap_or_else(|| panic!("limits.md or LIMITS.md needs a row with the value {value}")));
    }

    assert!(unchecked.is_empty(), "remove these from limits.md or LIMITS.md: {unchecked:?}");
}

#[test]
fn the_introduction_quotes_the_real_values() {
    let (introduction, _) = LIMITS.split_once("\n| Limit |").unwrap();
    let introduction = introduction.replace('\n', " ");

    for (words, constant) in constants::INTRODUCTION {
        let phrase = format!("{words} {}", constant.text());
        assert!(introduction.contains(&phrase), "limits.md must say \"{phrase}\"");
    }

    for key in keys::all() {
        let Some((_, rest)) = introduction.split_once(&format!("`{}` (", key.name)) else { continue };
        let (quoted, _) = rest.split_once(')').unwrap();
        let parsed = |text: &str| key.parse(text).ok().map(|value| value.to_string());
        assert_eq!(parsed(quoted), parsed(key.default), "{}", key.name);
    }
}

#[test]
fn every_metric_is_in_the_list_of_metrics() {
    let monitoring = include_str!("../../../deploy/manual/monitoring.md");
    let bindings = include_str!("../../../deploy/manual/bindings-manage.md");
    let words = PAGES.into_iter().flat_map(|page| page.split('`'));
    let metrics = words.filter(|word| word.starts_with("kubemq_") || word.starts_with("process_"));

    for metric in metrics {
        let name = metric.split('{').next().unwrap();
        let page = if name.starts_with("kubemq_targets_") { bindings } else { monitoring };
        assert!(page.contains(&format!("`{name}`")), "{name} is not in the list of metrics");
    }
}
