//! Configuration. Flags override the environment, which overrides the file, which overrides the defaults. Each value
//! records its origin.
//!
//! [`Sources`] is the raw input. [`Config`] is what the rest of the program sees: validated, typed and complete. All
//! errors are reported together, and nothing starts with a partial configuration.
//!
//! Start reading at [`keys`], the table of all settings.

pub mod flags;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use kubemq_gateway::pubsub;
use kubemq_maintenance::ScrubOptions;
use kubemq_maintenance::retention::Retention;
use kubemq_management::backup::BackupSchedule;
use kubemq_management::schedules::Schedule;
use kubemq_policy::rules::Rule;
use kubemq_port_amqp::AmqpSettings;
use kubemq_port_kafka::KafkaSettings;
use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_proto::validate::QueueLimits;
use kubemq_runtime::workers::WorkerOptions;
use kubemq_schema::Tree;
use kubemq_storage::log::SyncPolicy;
use kubemq_telemetry::{Logging, TraceOptions};

use self::bindings::Bindings;
use self::bucket::BucketSettings;
use self::key::{Key, Value};
use self::list::FileList;
use crate::cluster::Cluster;

pub(crate) mod admin_keys;
mod amqp;
mod backup;
pub mod bindings;
pub mod bucket;
mod check;
mod checked;
mod cluster;
mod environment;
mod foreign;
mod kafka;
pub mod key;
pub mod keys;
mod legacy;
pub mod list;
mod load;
mod log_level;
pub(crate) mod memory;
mod mistakes;
mod near_miss;
mod reload;
pub(crate) mod retention;
mod routing;
mod rules;
mod schedules;
mod security;
mod show;
mod temporary;
mod traces;
pub(crate) mod unquoted;
pub mod urls;
pub(crate) mod watched;

pub use foreign::advise;
pub use load::{Origin, Problem, Sources};
pub use routing::RoutingOptions;
pub use show::{example, listing};

/// A validated configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The name of this node.
    pub host: String,
    /// The data directory.
    pub data: PathBuf,
    /// Whether that directory is removed on exit.
    pub is_temporary: bool,
    /// The size of one log segment.
    pub segment_bytes: u64,
    /// The idle time after the last write before a snapshot is written.
    pub snapshot_idle: Duration,
    /// The age from which stored events are compressed; `None` if that is off.
    pub pack_after: Option<Duration>,
    /// The rate and interval of scrubbing, which rereads stored data to detect corruption.
    pub scrub: ScrubOptions,
    /// When the log is fsynced, which determines what an acknowledgment guarantees.
    pub flush: SyncPolicy,
    /// The bucket for scheduled backups and offloaded events.
    pub bucket: BucketSettings,
    /// The gRPC interface.
    pub grpc: Grpc,
    /// The REST interface.
    pub rest: RestListener,
    /// The Kafka port; `None` if it is off.
    pub kafka: Option<KafkaSettings>,
    /// The AMQP port; `None` if it is off.
    pub amqp: Option<AmqpSettings>,
    /// The HTTP management API.
    pub api: Api,
    /// Logging.
    pub log: Logging,
    /// Where traces are exported; `None` if tracing is off.
    pub traces: Option<TraceOptions>,
    /// Limits and defaults for queue calls.
    pub queue: QueueLimits,
    /// Limits for pub/sub: events, commands and queries.
    pub pubsub: pubsub::Limits,
    /// How long stored events are kept.
    pub retention: Retention,
    /// The compatibility mode for events store subscriptions.
    pub subscriptions: CompatibilityMode,
    /// The compatibility mode for everything else: whether to behave exactly like KubeMQ 2.4.
    pub compatibility: CompatibilityMode,
    /// TLS, authentication and authorization.
    pub security: kubemq_security::Options,
    /// How one message is sent to several channels; `None` if routing is off.
    pub routing: Option<RoutingOptions>,
    /// The cluster that the node belongs to, if any.
    pub cluster: Option<Cluster>,
    /// Whether the node puts the broker on hold when it starts.
    pub starts_on_hold: bool,
    /// When backups are saved into the bucket.
    pub backups: BackupSchedule,
    /// Memory and disk limits.
    pub memory: Memory,
    /// The bindings that connect channels to external systems.
    pub bindings: Bindings,
    /// Whether the node starts despite invalid bindings.
    pub skips_invalid_bindings: bool,
    /// The channel rules.
    pub rules: FileList<Rule>,
    /// The schedules.
    pub schedules: FileList<Schedule>,
    /// How long a disk, a follower or a connection between nodes must be stalled before that counts as a fault.
    pub stall_timeout: Duration,
    /// The worker threads.
    pub workers: WorkerOptions,
    /// How long the node keeps serving after SIGTERM.
    pub shutdown_delay: Duration,
    /// The total time allowed for shutdown.
    pub grace: Duration,
    /// Warnings about settings that have no effect, or that protect less than they seem to.
    pub warnings: Vec<String>,
    /// The file that was read.
    pub file: Option<String>,
    settings: Vec<Setting>,
}

/// The gRPC interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grpc {
    /// The listen address.
    pub address: SocketAddr,
    /// The max message size in either direction, in bytes.
    pub body_limit: usize,
    /// The version reported to clients.
    pub version: String,
    /// How long a client may be silent before it gets a keepalive ping.
    pub keepalive_interval: Duration,
    /// How long it may then take to respond.
    pub keepalive_timeout: Duration,
    /// Whether Go clients are told which of their polls are settled.
    pub completes_go_polls: bool,
}

/// The HTTP management API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Api {
    /// The listen address.
    pub address: SocketAddr,
    /// The path of the admin socket, if there is one.
    pub socket: Option<PathBuf>,
}

/// The REST interface.
#[derive(Clone, Debug)]
pub struct RestListener {
    /// Whether the interface is enabled.
    pub enable: bool,
    /// The listen address.
    pub address: SocketAddr,
    /// Whether the port was set explicitly. If so, the node does not start unless it can bind the port.
    pub port_is_explicit: bool,
    /// Limits, timeouts and CORS settings.
    pub options: kubemq_port_kubemq::RestOptions,
}

/// Memory and disk limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The cache for the newest part of the log, in bytes.
    pub tail_cache_bytes: u64,
    /// How much recently written log data stays in the OS page cache, in bytes.
    pub page_cache_bytes: u64,
    /// Memory for large incoming requests, in bytes.
    pub ingest_bytes: usize,
    /// Memory for the index of stored messages, in bytes. `None` means a fraction of the available memory.
    pub index_bytes: Option<u64>,
    /// Memory for the keys of channel rules, in bytes. `None` means as much as for the index.
    pub key_bytes: Option<u64>,
    /// The max number of stored channels. `None` means as many as the index has memory for.
    pub max_channels: Option<u64>,
    /// The disk space to keep free, in bytes.
    pub free_disk_bytes: u64,
}

/// One value and its origin.
#[derive(Clone)]
struct Setting {
    key: &'static Key,
    value: Value,
    origin: Origin,
}

impl fmt::Debug for Setting {
    /// Masks secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={} ({})", self.key.name, show::display_value(self.key, &self.value), self.origin)
    }
}

/// An invalid configuration. It displays all errors, one per line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidConfig {
    /// The errors, in the order in which they were found.
    pub problems: Vec<Problem>,
}

impl fmt::Display for InvalidConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, problem) in self.problems.iter().enumerate() {
            if n > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for InvalidConfig {}

impl Config {
    /// Loads and validates the configuration.
    ///
    /// # Errors
    ///
    /// All errors found in the configuration.
    pub fn load(sources: &Sources) -> Result<Self, InvalidConfig> {
        let raw = load::load(sources);
        let rules = FileList::read(sources, &raw);
        let schedules = FileList::read(sources, &raw);
        let mut config = check::check(raw, &host_name(sources), sources.available_memory)?;
        config.is_temporary = sources.temporary_dir.is_some();
        config.rules = rules?;
        config.warnings.extend(self::rules::warnings(&config.rules.items));
        config.warnings.extend(config.rules.items.iter().filter_map(|rule| mistakes::of_pattern(rule.pattern())));
        config.schedules = schedules?;
        config.warnings.extend(config.schedules.items.iter().filter_map(schedules::warning));
        config.bindings = Bindings::read(&config, &sources.environment)?;
        // The bindings come from the main file too, so they repeat some of its warnings.
        config.warnings.retain(|warning| !config.bindings.warnings.contains(warning));
        config.warnings.extend(config.bindings.warnings.iter().cloned());
        Ok(config)
    }

    /// Returns the value of a key that takes a list of sections.
    #[must_use]
    pub fn sections(&self, key: &Key) -> &[Tree] {
        let setting = self.settings.iter().find(|setting| setting.key.name == key.name);
        match setting.map(|setting| &setting.value) {
            Some(Value::Sections(sections)) => sections,
            _ => &[],
        }
    }

    /// Returns whether a key was left unset.
    pub(crate) fn is_default(&self, key: &Key) -> bool {
        self.settings.iter().any(|setting| setting.key.name == key.name && setting.origin == Origin::Default)
    }

    /// Returns a short description of the durability mode.
    #[must_use]
    pub fn durability(&self) -> String {
        match self.flush {
            SyncPolicy::EveryGroup => "group".to_owned(),
            SyncPolicy::Interval(interval) => format!("interval ({} ms)", interval.as_millis()),
        }
    }
}

/// Returns this process's variables. One that is not valid UTF-8 cannot be one of ours.
pub(crate) fn process_environment() -> BTreeMap<String, String> {
    std::env::vars_os().filter_map(|(name, text)| name.into_string().ok().zip(text.into_string().ok())).collect()
}

impl Sources {
    /// Returns this process's environment, and the directories to search for a configuration file: the program's and
    /// the current one.
    #[must_use]
    pub fn from_process() -> Self {
        let environment = process_environment();
        let program = std::env::current_exe().ok().and_then(|path| path.parent().map(PathBuf::from));
        let directories = program.into_iter().chain([PathBuf::from(".")]).collect();
        Self { environment, directories, available_memory: memory::available(), ..Self::default() }
    }

    /// Adds a value that was given on the command line.
    pub fn flag(&mut self, key: &'static Key, flag: &str, text: Option<String>) {
        if let Some(text) = text {
            self.flags.push((key, flag.to_owned(), text));
        }
    }

    /// Adds a value that was given as `key=value` on the command line.
    ///
    /// # Errors
    ///
    /// If the key is unknown. The error suggests the closest key.
    pub fn assignment(&mut self, flag: &str, text: &str) -> Result<(), Problem> {
        let Some((name, value)) = text.split_once('=') else {
            return Err(Problem {
                location: format!("`{flag} {text}`"),
                text: "is not of the form key=value".to_owned(),
            });
        };
        // Omit the value, which may be a secret.
        let location = format!("`{flag} {name}`");
        let found = keys::all().find(|key| key.has_name(name.trim()));
        match found {
            Some(key) if key.secret => {
                let variable = key.env.first().unwrap_or(&"a file");
                let text = format!(
                    "a command line is visible to every user of this machine, so it must not contain \
                     secrets: use {variable}"
                );
                Err(Problem { location, text })
            }
            Some(key) => {
                self.flags.push((key, format!("{flag} {name}"), value.to_owned()));
                Ok(())
            }
            None => {
                let suggestion =
                    load::nearest(name).map(|suggestion| format!(", did you mean `{suggestion}`?")).unwrap_or_default();
                Err(Problem { location, text: format!("there is no such key{suggestion}") })
            }
        }
    }
}

/// Returns the kernel's host name.
fn host_name(sources: &Sources) -> String {
    let variable = || sources.environment.get("HOSTNAME").cloned();
    let name = crate::host::name().or_else(variable).map(|name| name.trim().to_owned());
    name.filter(|name| !name.is_empty()).unwrap_or_else(|| "kubemq".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_set_keys_and_reject_unknown_or_secret_ones() {
        let mut sources = Sources::default();
        sources.assignment("--set", "Queue.maxDelaySeconds=5").unwrap();
        sources.assignment("--set", "host=a=b").unwrap();
        let config = Config::load(&sources).unwrap();
        assert_eq!((config.queue.max_delay_seconds, config.host.as_str()), (5, "a=b"));
        let problem = sources.assignment("--set", "queue.maxDelay=5").unwrap_err();
        assert_eq!(problem.text, "there is no such key, did you mean `queue.maxDelaySeconds`?");
        let problem = sources.assignment("--set", "authentication.jwtConfig.key=hush").unwrap_err().to_string();
        assert!(problem.contains("use AUTHENTICATION_JWT_CONFIG_KEY") && !problem.contains("hush"), "{problem}");
        assert_eq!(sources.assignment("--set", "zebra").unwrap_err().text, "is not of the form key=value");
    }
}
