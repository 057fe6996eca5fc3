//! Validation: parses every raw value and checks its range, or reports all errors together.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use kubemq_gateway::pubsub;
use kubemq_maintenance::ScrubOptions;
use kubemq_maintenance::retention::{Retention, RetentionLimits};
use kubemq_port_kubemq::Origins;
use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_proto::validate::QueueLimits;
use kubemq_runtime::workers::WorkerOptions;
use kubemq_schema::{Tree, reference};
use kubemq_storage::log::SyncPolicy;
use kubemq_telemetry::{LogFormat, Logging};

use super::bindings::Bindings;
use super::bucket::BucketSettings;
use super::checked::{Checked, node_name};
use super::key::{self, Key, Kind, Value};
use super::list::FileList;
use super::load::{Origin, Problem, RawConfig};
use super::{
    Api, Config, Grpc, InvalidConfig, Memory, RestListener, Setting, cluster, keys, memory, mistakes, retention,
    security,
};

/// The max delay and expiration in KubeMQ 2.4, in seconds.
const STRICT_MAX_SECONDS: u64 = 12 * 3600;

/// Validates the raw values and builds the configuration. The machine's host name is the default node name.
pub(super) fn check(raw: RawConfig, host_name: &str, available_memory: Option<u64>) -> Result<Config, InvalidConfig> {
    let RawConfig { values, mut warnings, mut problems, file, resolver } = raw;
    let mut settings = Vec::new();
    for key in keys::all() {
        let is_unset = |tree: &Tree| key::is_unset_when_empty(key) && tree.text().trim().is_empty();
        let given = values.get(key.name).filter(|given| !is_unset(&given.tree));
        let origin = given.map_or(Origin::Default, |given| given.origin.clone());
        let value = match given {
            Some(given) if mistakes::is_path(key) => {
                let kind = if key.name == keys::BINDING_FILES.name { Kind::List } else { key.kind };
                let paths = resolver.expand_home(&Key { kind, ..*key }, given.tree.text().trim());
                key::read(key, &Tree::Value(paths), &resolver)
            }
            Some(given) => key::read(key, &given.tree, &resolver),
            None if key.name == keys::HOST.name => Ok(Value::Text(host_name.to_owned())),
            None if key.default.is_empty() && matches!(key.kind, Kind::Text | Kind::Directory) => {
                Ok(Value::Text(String::new()))
            }
            None => key.parse(key.default).map_err(|invalid| invalid.message),
        };
        match value {
            Ok(value) => {
                if !key::takes_references(key) && reference::has_variable(&value.to_string()) {
                    warnings.push(format!(
                        "`{}` ({origin}) is used as written: variables are expanded only in secrets and URLs",
                        key.name
                    ));
                }
                if let Some(warning) = given.and_then(|given| mistakes::of_value(key, &given.tree, &value)) {
                    warnings.push(format!("`{}` ({origin}): {warning}", key.name));
                }
                settings.push(Setting { key, value, origin });
            }
            Err(text) => {
                let line = given.and_then(|given| given.line).map(|line| format!(" (line {line})")).unwrap_or_default();
                problems.push(Problem { location: format!("`{}` ({origin})", key.name), text: text + &line });
            }
        }
    }
    let mut checked = Checked { settings };
    checked.apply_strict_defaults();
    if security::needs_named_tokens(&checked) {
        checked.replace_default(&keys::REQUIRE_CLIENT_ID, Value::Text(true.to_string()));
    }
    checked.fit_defaults(available_memory.unwrap_or(u64::MAX));
    problems.extend(super::backup::problem(&checked));
    problems.extend(super::backup::bucket_in_data_directory(&checked));
    let security = security::options(&checked, &mut problems);
    problems.extend(security::never_enabled(&checked));
    warnings.extend(security::warnings(&checked, &security));
    warnings.extend(super::routing::warning(&checked));
    problems.extend(BucketSettings::read(&checked).problem());
    let cluster = cluster::cluster(&checked, &mut problems);
    warnings.extend(cluster::warnings(&checked));
    let kafka = super::kafka::listener(&checked, cluster.as_ref(), &security, &mut problems);
    if !problems.is_empty() {
        return Err(InvalidConfig { problems });
    }

    warnings.extend(mistakes::unused_keys(&checked));
    Ok(Config { security, cluster, kafka, ..checked.config(warnings, file) })
}

impl Checked {
    /// In strict compatibility mode, replaces the defaults that differ from those of KubeMQ 2.4.
    fn apply_strict_defaults(&mut self) {
        if self.compatibility_mode(&keys::COMPATIBILITY) != CompatibilityMode::Strict {
            return;
        }

        let differing = [
            (&keys::QUEUE_EXPIRATION, Value::Number(STRICT_MAX_SECONDS)),
            (&keys::QUEUE_DELAY, Value::Number(STRICT_MAX_SECONDS)),
            (&keys::POLICY_RELOAD, Value::Number(0)),
            (&keys::GRPC_COMPLETE_GO_POLLS, Value::Text(false.to_string())),
        ];
        for (key, value) in differing {
            self.replace_default(key, value);
        }
    }

    /// Gives a key this value, unless it was set.
    fn replace_default(&mut self, key: &Key, value: Value) {
        if let Some(setting) = self.settings.iter_mut().find(|it| it.key.name == key.name)
            && setting.origin == Origin::Default
        {
            setting.value = value;
        }
    }

    /// Lowers the default sizes of buffers and caches, if the process has too little memory for them.
    fn fit_defaults(&mut self, available_memory: u64) {
        for setting in self.settings.iter_mut().filter(|it| it.origin == Origin::Default) {
            if let Value::Number(bytes) = &mut setting.value
                && memory::is_scaled(setting.key)
            {
                *bytes = memory::scaled(*bytes, available_memory);
            }
        }
    }

    fn config(self, warnings: Vec<String>, file: Option<String>) -> Config {
        let mut host = self.text(&keys::HOST);
        let data = PathBuf::from(self.text(&keys::DATA));
        host = node_name(&host);
        let format = match self.text(&keys::LOG_FORMAT).as_str() {
            "text" => LogFormat::Text,
            "json" => LogFormat::Json,
            _ => LogFormat::Auto,
        };
        Config {
            host,
            data,
            is_temporary: false,
            segment_bytes: self.number(&keys::SEGMENT),
            snapshot_idle: Duration::from_secs(self.number(&keys::SNAPSHOT_IDLE)),
            pack_after: keys::duration_or_off(&self.text(&keys::PACK_AFTER)).unwrap_or_default(),
            scrub: ScrubOptions {
                bytes_per_second: self.number(&keys::SCRUB),
                interval: Duration::from_secs(self.number(&keys::SCRUB_INTERVAL)),
            },
            flush: self.flush(),
            bucket: BucketSettings::read(&self),
            grpc: Grpc {
                address: self.address(&keys::GRPC_BIND, &keys::GRPC_PORT),
                body_limit: self.size(&keys::GRPC_BODY),
                version: self.text(&keys::GRPC_VERSION),
                keepalive_interval: Duration::from_secs(self.number(&keys::GRPC_KEEPALIVE_INTERVAL)),
                keepalive_timeout: Duration::from_secs(self.number(&keys::GRPC_KEEPALIVE_TIMEOUT)),
                completes_go_polls: self.is_on(&keys::GRPC_COMPLETE_GO_POLLS),
            },
            rest: self.rest(),
            kafka: None,
            amqp: super::amqp::listener(&self),
            api: Api {
                address: self.address(&keys::API_BIND, &keys::API_PORT),
                socket: self.optional(&keys::API_SOCKET).map(Into::into),
            },
            log: Logging { level: self.text(&keys::LOG_LEVEL), format },
            traces: super::traces::options(&self),
            queue: self.queue(),
            pubsub: self.pubsub_limits(),
            retention: self.retention(),
            subscriptions: self.compatibility_mode(&keys::SUBSCRIPTIONS),
            compatibility: self.compatibility_mode(&keys::COMPATIBILITY),
            security: kubemq_security::Options::default(),
            routing: super::routing::options(&self),
            cluster: None,
            starts_on_hold: self.is_on(&keys::HOLD),
            backups: super::backup::schedule(&self),
            memory: Memory {
                tail_cache_bytes: self.number(&keys::TAIL_CACHE),
                page_cache_bytes: self.number(&keys::PAGE_CACHE),
                ingest_bytes: self.size(&keys::INGEST),
                index_bytes: Some(self.number(&keys::INDEX)).filter(|bytes| *bytes > 0),
                key_bytes: Some(self.number(&keys::KEYS)).filter(|bytes| *bytes > 0),
                max_channels: Some(self.number(&keys::MAX_CHANNELS)).filter(|channels| *channels > 0),
                free_disk_bytes: self.number(&keys::FREE_DISK),
            },
            bindings: Bindings::default(),
            rules: FileList::default(),
            schedules: FileList::default(),
            stall_timeout: Duration::from_secs(self.number(&keys::STALL_TIMEOUT)),
            workers: self.workers(),
            skips_invalid_bindings: self.is_on(&keys::SKIP_INVALID_BINDINGS),
            shutdown_delay: Duration::from_secs(self.number(&keys::SHUTDOWN_DELAY)),
            grace: Duration::from_secs(self.number(&keys::GRACE)),
            warnings,
            file,
            settings: self.settings,
        }
    }

    fn compatibility_mode(&self, key: &Key) -> CompatibilityMode {
        if self.text(key) == "strict" { CompatibilityMode::Strict } else { CompatibilityMode::Lenient }
    }

    fn workers(&self) -> WorkerOptions {
        let spread_percent = self.number(&keys::WORKERS_BUSY_PERCENT);
        let fixed_threads = self.size(&keys::WORKER_THREADS);
        if fixed_threads > 0 {
            return WorkerOptions { main_threads: fixed_threads, pool_threads: 0, spread_percent };
        }

        // This respects a cgroup's CPU limit.
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let max_threads = match self.size(&keys::MAX_WORKER_THREADS) {
            // A pool of one thread only adds wake-ups.
            0 if cores < 3 => 1,
            0 => cores,
            threads => threads,
        };
        WorkerOptions { main_threads: 1, pool_threads: max_threads - 1, spread_percent }
    }

    fn rest(&self) -> RestListener {
        let port = self.settings.iter().find(|setting| setting.key.name == keys::REST_PORT.name);
        RestListener {
            enable: self.is_on(&keys::REST_ENABLE),
            address: self.address(&keys::GRPC_BIND, &keys::REST_PORT),
            port_is_explicit: port.is_some_and(|setting| setting.origin != Origin::Default),
            options: kubemq_port_kubemq::RestOptions {
                body_limit: self.size(&keys::REST_BODY),
                read_timeout: Duration::from_secs(match self.number(&keys::REST_READ_TIMEOUT) {
                    0 => 86_400,
                    seconds => seconds,
                }),
                write_timeout: Duration::from_secs(60),
                origins: self.origins(),
            },
        }
    }

    fn origins(&self) -> Origins {
        Origins {
            allowed: self.list(&keys::CORS_ORIGINS),
            methods: self.list(&keys::CORS_METHODS),
            headers: self.list(&keys::CORS_HEADERS),
            exposed: self.list(&keys::CORS_EXPOSED),
            with_credentials: self.is_on(&keys::CORS_CREDENTIALS),
            max_age: Duration::from_secs(self.number(&keys::CORS_AGE)),
        }
    }

    fn flush(&self) -> SyncPolicy {
        match self.text(&keys::DURABILITY).as_str() {
            "interval" => SyncPolicy::Interval(Duration::from_millis(self.number(&keys::FLUSH_INTERVAL))),
            _ => SyncPolicy::EveryGroup,
        }
    }

    fn queue(&self) -> QueueLimits {
        let number = |key| i32::try_from(self.number(key)).unwrap_or(i32::MAX);
        QueueLimits {
            max_number_of_messages: number(&keys::QUEUE_MESSAGES),
            max_wait_timeout_seconds: number(&keys::QUEUE_MAX_WAIT),
            default_wait_timeout_seconds: number(&keys::QUEUE_DEFAULT_WAIT),
            max_expiration_seconds: number(&keys::QUEUE_EXPIRATION),
            max_delay_seconds: number(&keys::QUEUE_DELAY),
            max_receive_count: number(&keys::QUEUE_RECEIVES),
            max_visibility_seconds: number(&keys::QUEUE_MAX_VISIBILITY),
            default_visibility_seconds: number(&keys::QUEUE_DEFAULT_VISIBILITY),
            max_message_bytes: self.size(&keys::GRPC_BODY),
            max_response_bytes: self.number(&keys::QUEUE_RESPONSE),
            response_budget_bytes: self.number(&keys::RESPONSE_BUDGET),
            ..QueueLimits::default()
        }
    }

    fn retention(&self) -> Retention {
        let nonzero = |key| Some(self.number(key)).filter(|bound| *bound > 0);
        let minutes = |minutes| Duration::from_secs(minutes * 60);
        let all = RetentionLimits {
            age: nonzero(&keys::RETENTION).map(minutes),
            events: nonzero(&keys::RETENTION_EVENTS),
            bytes: nonzero(&keys::RETENTION_BYTES),
        };
        // Invalid rules have already been rejected.
        let rules = retention::parse(&self.text(&keys::RETENTION_RULES)).unwrap_or_default().into();
        let [offsets, idle] = [&keys::OFFSET_RETENTION, &keys::IDLE_CHANNELS].map(|key| nonzero(key).map(minutes));
        let offload_after = keys::duration_or_off(&self.text(&keys::OFFLOAD_AFTER)).unwrap_or_default();
        let spares_unread = self.origin(&keys::RETENTION) == Some(&Origin::Default);
        Retention { defaults: all, spares_unread, rules, offset_ttl: offsets, idle, offload_after }
    }

    fn pubsub_limits(&self) -> pubsub::Limits {
        pubsub::Limits {
            subscriber_bytes: self.size(&keys::SUBSCRIBER),
            subscribers_bytes: self.size(&keys::SUBSCRIBERS),
            pending_requests: self.size(&keys::PENDING_REQUESTS),
            cache_bytes: self.size(&keys::QUERY_CACHE),
            max_cache_ttl: Duration::from_secs(self.number(&keys::QUERY_CACHE_MAX_TTL)),
            named_clients: self.size(&keys::CLIENT_LABELS),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::Sources;
    use crate::config::load::load;

    fn with(environment: &[(&str, &str)]) -> Result<Config, InvalidConfig> {
        let environment: BTreeMap<_, _> =
            environment.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
        check(load(&Sources { environment, ..Sources::default() }), "machine.example", None)
    }

    #[test]
    fn empty_configuration_has_the_documented_defaults() {
        let config = with(&[]).unwrap();
        assert_eq!(config.host, "machine_example");
        assert_eq!(config.data, PathBuf::from("./kubemq-data"));
        assert_eq!(config.grpc.address.to_string(), "[::]:50000");
        assert_eq!(config.api.address.to_string(), "[::]:8080");
        assert_eq!(config.grpc.body_limit, 104_857_600);
        assert_eq!(config.grpc.version, kubemq_port_kubemq::GrpcOptions::default().version);
        assert_eq!(
            (config.subscriptions, config.compatibility),
            (CompatibilityMode::default(), CompatibilityMode::default())
        );
        assert_eq!(config.queue, QueueLimits::default());
        assert_eq!(config.pubsub, pubsub::Limits::default());
        assert_eq!(config.retention, Retention::default());
        assert_eq!(config.scrub, ScrubOptions::default());
        assert_eq!(config.pack_after, Some(kubemq_maintenance::DEFAULT_PACK_AFTER));
        assert_eq!(config.snapshot_idle, kubemq_raft::Options::new(0).snapshot_idle);
        assert_eq!(config.log, Logging { level: "info".to_owned(), format: LogFormat::Auto });
        assert_eq!(config.grace, Duration::from_secs(10));
        assert!(config.settings.iter().all(|setting| setting.origin == Origin::Default));
        assert_eq!(config.settings.len(), keys::all().count());
    }

    #[test]
    fn each_variable_reaches_its_setting() {
        type Read = fn(&Config) -> String;
        let rows: [(&str, &str, Read); 21] = [
            ("HOST", "1.node", |config| config.host.clone()),
            ("STORE_STORE_PATH", "/data/x", |config| config.data.display().to_string()),
            ("STORE_SEGMENT_SIZE", "1048576", |config| config.segment_bytes.to_string()),
            ("GRPC_PORT", "50011", |config| config.grpc.address.port().to_string()),
            ("GRPC_BIND_ADDRESS", "127.0.0.1", |config| config.grpc.address.ip().to_string()),
            ("GRPC_BODY_LIMIT", "4096", |config| config.grpc.body_limit.to_string()),
            ("REST_PORT", "9091", |config| config.rest.address.port().to_string()),
            ("REST_BODY_LIMIT", "4096", |config| config.rest.options.body_limit.to_string()),
            ("CONNECTORS_REST_ENABLE", "false", |config| config.rest.enable.to_string()),
            ("API_PORT", "8081", |config| config.api.address.port().to_string()),
            ("API_BIND_ADDRESS", "::1", |config| config.api.address.ip().to_string()),
            ("LOG_LEVEL", "debug", |config| config.log.level.clone()),
            ("QUEUE_MAX_NUMBER_OF_MESSAGES", "5", |config| config.queue.max_number_of_messages.to_string()),
            ("QUEUE_MAX_WAIT_TIMEOUT_SECONDS", "6", |config| config.queue.max_wait_timeout_seconds.to_string()),
            ("QUEUE_DEFAULT_WAIT_TIMEOUT_SECONDS", "7", |config| config.queue.default_wait_timeout_seconds.to_string()),
            ("QUEUE_MAX_EXPIRATION_SECONDS", "8", |config| config.queue.max_expiration_seconds.to_string()),
            ("QUEUE_MAX_DELAY_SECONDS", "9", |config| config.queue.max_delay_seconds.to_string()),
            ("QUEUE_MAX_RECEIVE_COUNT", "10", |config| config.queue.max_receive_count.to_string()),
            ("QUEUE_MAX_VISIBILITY_SECONDS", "11", |config| config.queue.max_visibility_seconds.to_string()),
            ("QUEUE_DEFAULT_VISIBILITY_SECONDS", "12", |config| config.queue.default_visibility_seconds.to_string()),
            ("SHUTDOWN_GRACE_SECONDS", "13", |config| config.grace.as_secs().to_string()),
        ];
        for (name, text, read) in rows {
            let expected = if name == "HOST" { "kubemq-1_node" } else { text };
            assert_eq!(read(&with(&[(name, text)]).unwrap()), expected, "{name}");
        }
        assert_eq!(with(&[("LIMITS_TAIL_CACHE", "1GiB")]).unwrap().memory.tail_cache_bytes, 1 << 30);
        assert_eq!(with(&[]).unwrap().durability(), "group");
        let interval_mode = [("KUBEMQ_DURABILITY", "interval"), ("STORE_FLUSH_INTERVAL_MILLISECONDS", "50")];
        let interval_mode = with(&interval_mode).unwrap();
        assert_eq!(interval_mode.flush, SyncPolicy::Interval(Duration::from_millis(50)));
        assert_eq!(interval_mode.durability(), "interval (50 ms)");
        assert_eq!(with(&[("LIMITS_INGEST", "1GiB")]).unwrap().memory.ingest_bytes, 1 << 30);
        let paced =
            with(&[("LIMITS_SCRUB", "0"), ("STORE_SCRUB_INTERVAL", "7"), ("STORE_SNAPSHOT_IDLE", "8")]).unwrap();
        assert_eq!(paced.scrub, ScrubOptions { bytes_per_second: 0, interval: Duration::from_secs(7) });
        assert_eq!(paced.snapshot_idle, Duration::from_secs(8));
        assert_eq!(with(&[("LIMITS_INDEX", "2GiB")]).unwrap().memory.index_bytes, Some(2 << 30));
        assert_eq!(with(&[("LIMITS_INDEX", "auto")]).unwrap().memory.index_bytes, None);
        let key_bytes = |text| with(&[("LIMITS_KEYS", text)]).unwrap().memory.key_bytes;
        assert_eq!((key_bytes("2GiB"), key_bytes("auto")), (Some(2 << 30), None));
        let kept = with(&[("STORE_MAX_RETENTION", "5m"), ("STORE_MAX_MESSAGES", "6"), ("STORE_MAX_QUEUE_SIZE", "7")]);
        let keep = RetentionLimits { age: Some(Duration::from_secs(300)), events: Some(6), bytes: Some(7) };
        assert_eq!(kept.unwrap().retention.defaults, keep);
        assert_eq!(with(&[("STORE_MAX_RETENTION", "0")]).unwrap().retention.defaults, RetentionLimits::default());
        let offsets = |minutes| with(&[("STORE_READER_RETENTION", minutes)]).unwrap().retention.offset_ttl;
        assert_eq!((offsets("2m"), offsets("0")), (Some(Duration::from_secs(120)), None));
        let idle = |minutes| with(&[("STORE_MAX_PURGE_INACTIVE", minutes)]).unwrap().retention.idle;
        assert_eq!((idle("3m"), idle("0")), (Some(Duration::from_secs(180)), None));
        let rules = with(&[("STORE_RETENTION", "a.*: events=5")]).unwrap().retention;
        assert_eq!((rules.limits_for("a.b").events, rules.limits_for("b").events), (Some(5), None));
        assert!(with(&[("STORE_RETENTION", "a.*: events=none")]).is_err());
        assert_eq!(with(&[("LOG_FORMAT", "JSON")]).unwrap().log.format, LogFormat::Json);
        assert_eq!(with(&[("LOG_LEVEL", "2")]).unwrap().log, with(&[("LOG_LEVEL", "info")]).unwrap().log);
    }

    #[test]
    fn strict_compatibility_keeps_the_default_of_twelve_hours() {
        let queue = with(&[("KUBEMQ_COMPATIBILITY", "strict"), ("QUEUE_MAX_DELAY_SECONDS", "2d")]).unwrap().queue;
        assert_eq!((queue.max_expiration_seconds, queue.max_delay_seconds), (43_200, 172_800));
    }

    #[test]
    fn the_file_that_kubemq_writes_is_accepted_once_its_retention_has_units() {
        let original = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/samples/kubemq-2.4.yaml");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, std::fs::read_to_string(&original).unwrap().replace(": 1440", ": 1440m")).unwrap();

        let rejected = Config::load(&Sources { file: Some(original), ..Sources::default() }).unwrap_err();
        assert_eq!(rejected.to_string().matches("write 1440m for minutes").count(), 2, "{rejected}");

        let config = Config::load(&Sources { file: Some(file.path().into()), ..Sources::default() }).unwrap();
        assert_eq!(config.rest.options.body_limit, 104_857_600);

        let others: Vec<_> =
            config.warnings.iter().filter(|it| !it.contains("has no effect in this version")).collect();
        assert!(others.is_empty(), "{others:?}");
    }

    #[test]
    fn only_the_default_retention_spares_unread_events() {
        let default = with(&[]).unwrap().retention;
        let configured = with(&[("STORE_MAX_RETENTION", "7d")]).unwrap().retention;

        assert_eq!(default, Retention::default());
        assert_eq!(configured, Retention { spares_unread: false, ..default });
    }

    #[test]
    fn an_invalid_value_is_reported_with_its_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "api: {port: 1} # port: 2\ngrpc:\n  port: x\n").unwrap();
        let invalid = Config::load(&Sources { file: Some(file.path().into()), ..Sources::default() }).unwrap_err();
        assert!(invalid.to_string().ends_with("it must be a number (line 3)"), "{invalid}");
    }

    #[test]
    fn all_errors_are_reported_at_once() {
        let environment = [
            ("GRPC_PORT", "70000"),
            ("QUEUE_MAX_DELAY_SECONDS", "-1"),
            ("STORE_FLUSH_INTERVAL_MILLISECONDS", "5"),
            ("AUTHENTICATION_ENABLE", "true"),
        ];
        let Err(invalid) = with(&environment) else { panic!("accepted") };
        let message = invalid.to_string();
        let lines: Vec<_> = message.lines().collect();
        assert_eq!(lines.len(), 4, "{message}");
        assert!(lines.iter().all(|line| line.starts_with("configuration validation error: ")), "{message}");
        for part in [
            "`grpc.port` (environment GRPC_PORT): port 70000 is invalid",
            "MaxDelaySeconds cannot be negative",
            "`store.flushIntervalMilliseconds` (environment STORE_FLUSH_INTERVAL_MILLISECONDS)",
            "`authentication.enable`: missing jwt configuration parameters",
        ] {
            assert!(message.contains(part), "{part}: {message}");
        }
    }
}
