//! The command's own connection to the source, which has the same settings as that of the bindings.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kubemq_cli::flags;
use kubemq_cli::output::Failure;
use kubemq_connectors::Values;
use kubemq_connectors::config::api;
use kubemq_drivers::inspect::{self, Commits, Extent, Group, Inspector, TopicConfig};
use kubemq_schema::{file, home};

use super::migration::{self, Migration, Properties};
use super::selection::{GroupFlags, Names};

/// The prefix of the groups in which the bindings report their progress.
const GROUP_PREFIX: &str = "kubemq-migrate-";
const GROUP_PROPERTY: &str = "consumer_group";
/// The properties that the command chooses.
const OWN_PROPERTIES: [&str; 5] = ["brokers", GROUP_PROPERTY, "dynamic_mapping", "topics", "topics_regex"];
/// The topics that hold the state of Kafka itself.
const INTERNAL_TOPICS: [&str; 4] =
    ["__consumer_offsets", "__remote_log_metadata", "__share_group_state", "__transaction_state"];

/// The partitions of topics at the source.
pub(super) type Extents = BTreeMap<String, Vec<Extent>>;

#[derive(Debug, clap::Args)]
pub(super) struct SourceFlags {
    /// The source's bootstrap brokers, separated by commas [default: those of the last `start`]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    from: Option<String>,
    /// A property of the source `messaging.kafka`, such as sasl_username=ann, sasl_password=secret:NAME or
    /// ca_cert=@FILE; `start` stores it, and an empty value removes it
    #[arg(long, global = true, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// The directory on this machine that has a file for each secret:NAME
    #[arg(long, global = true, value_name = "DIRECTORY", value_parser = flags::path())]
    secrets: Option<PathBuf>,
}

impl SourceFlags {
    pub(super) fn is_given(&self) -> bool {
        self.from.is_some()
    }

    /// Applies the flags to the stored properties. No error quotes a value, which may be a password.
    fn apply(&self, properties: &mut Properties) -> Result<(), Failure> {
        if let Some(brokers) = &self.from {
            properties.insert("brokers".to_owned(), brokers.as_str().into());
        }
        if !properties.contains_key("brokers") {
            return Err(Failure::Usage("the migration has not started, so give --from HOST:PORT".to_owned()));
        }

        for setting in &self.set {
            let (key, value) = setting.split_once('=').ok_or_else(|| Failure::Usage("--set needs KEY=VALUE".into()))?;
            let key = key.to_ascii_lowercase();
            if OWN_PROPERTIES.contains(&key.as_str()) {
                return Err(Failure::Usage(format!("`{key}` cannot be set; use --from, --topic and --name")));
            }

            let value = match value.strip_prefix('@') {
                Some(path) => file::read_value(&home::expand(path))
                    .map_err(|error| Failure::Usage(format!("the file for `{key}` cannot be read: {error}")))?,
                None => value.to_owned(),
            };
            if value.is_empty() {
                properties.remove(&key);
            } else {
                properties.insert(key, value.into());
            }
        }
        Ok(())
    }

    /// Validates the properties as a node would, and reads their secrets.
    fn resolve(&self, mut properties: Properties) -> Result<Values, Failure> {
        // A binding needs a group and a topic. The connection only looks up the group's coordinator.
        properties.insert(GROUP_PROPERTY.to_owned(), format!("{GROUP_PREFIX}command").into());
        let spec = migration::spec(&properties, &Names::from(["unused".to_owned()]));

        let read = api::read("migrate", &spec, &kubemq_drivers::REGISTRY, self.secrets.as_deref());
        let mut read = read.map_err(|fields| {
            let texts: Vec<String> = fields.into_iter().map(|field| field.text).collect();
            Failure::Usage(texts.join("; "))
        })?;
        if !read.missing_secrets.is_empty() {
            return Err(Failure::Usage(read.missing_secrets.join("; ").replace("connectors.secretsDir", "--secrets")));
        }
        Ok(read.binding.sources.remove(0).values)
    }
}

/// A group that has offsets in the selected topics.
#[derive(PartialEq)]
pub(super) struct SourceGroup {
    pub(super) group: Group,
    pub(super) commits: Commits,
}

pub(super) struct Source {
    inspector: Box<dyn Inspector>,
    /// The properties for the bindings, with references in place of secrets.
    pub(super) properties: Properties,
}

impl Source {
    pub(super) async fn connect(migration: &Migration<'_>, flags: &SourceFlags) -> Result<Self, Failure> {
        let mut properties = migration.properties();
        flags.apply(&mut properties)?;
        require_driver()?;
        let inspector = inspect::connect(flags.resolve(properties.clone())?).await.map_err(failed)?;

        // The group's name records which cluster the mirrors come from.
        let cluster = inspector.cluster_id().await.map_err(failed)?;
        let name = migration.name;
        let group = format!("{GROUP_PREFIX}{name}-{cluster}");
        let before = properties.insert(GROUP_PROPERTY.to_owned(), group.as_str().into());
        if before.is_some_and(|before| before != group.as_str()) {
            return Err(Failure::Failed(format!(
                "the migration `{name}` began with another cluster than {cluster}; correct --from, or use another \
                 --name. If the source was restored from a backup, run `cutover --without-source`, or delete the \
                 mirrors and their bindings and start again"
            )));
        }
        Ok(Self { inspector, properties })
    }

    pub(super) async fn topics(&self) -> Result<Names, Failure> {
        let all = self.inspector.topics().await.map_err(failed)?;

        Ok(all.into_keys().filter(|topic| !INTERNAL_TOPICS.contains(&topic.as_str())).collect())
    }

    pub(super) async fn config(&self, topic: &str) -> Result<TopicConfig, Failure> {
        self.inspector.config(topic).await.map_err(failed)
    }

    pub(super) async fn extents(&self, topics: &Names) -> Result<Extents, Failure> {
        self.inspector.extents(topics).await.map_err(failed)
    }

    /// Reads the states before the offsets, so those of a stopped group include its last commit.
    pub(super) async fn groups(&self, topics: &Names, flags: &GroupFlags) -> Result<Vec<SourceGroup>, Failure> {
        let mut groups = Vec::new();
        for group in self.inspector.groups().await.map_err(failed)? {
            if group.name.starts_with(GROUP_PREFIX) || !flags.selects(&group.name) {
                continue;
            }

            let commits = self.inspector.commits(&group, topics).await.map_err(failed)?;
            if !commits.is_empty() {
                groups.push(SourceGroup { group, commits });
            }
        }

        flags.check(&groups.iter().map(|found| found.group.name.clone()).collect())?;
        Ok(groups)
    }
}

pub(super) fn require_driver() -> Result<(), Failure> {
    inspect::require_driver().map_err(|failure| Failure::Failed(failure.to_string()))
}

fn failed(failure: kubemq_connectors::Failure) -> Failure {
    Failure::Failed(format!("source: {failure}"))
}
