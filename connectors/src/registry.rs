//! The kinds of sources and targets that a program has, and how a name in a configuration selects one.

use kubemq_schema::spelling::did_you_mean;

use crate::binding::{SourceType, TargetType};
use crate::{KindInfo, SourceKind, TargetKind, channels};

/// The clouds have their own names for common kinds, which are suggested only for a name in a cloud.
const CLOUDS: [&str; 3] = ["aws.", "azure.", "gcp."];

/// The kinds that bindings may use, apart from channels.
pub struct Registry {
    /// The kinds of sources.
    pub sources: Kinds<SourceKind>,
    /// The kinds of targets.
    pub targets: Kinds<TargetKind>,
}

/// The kinds for one end of a binding. Those that the program lacks are listed so that they are not reported as typos.
pub struct Kinds<K: 'static> {
    /// The kinds that the program was built with.
    pub built: &'static [&'static K],
    /// The kinds that depend on a cargo feature, whether they were built or not.
    pub optional: &'static [OptionalKind],
    /// The names of KubeMQ's kinds that no build supports.
    pub unsupported: &'static [&'static str],
}

/// A kind that only builds with a certain feature have.
pub struct OptionalKind {
    /// The cargo feature.
    pub feature: &'static str,
    /// The kind's name and its aliases.
    pub names: &'static [&'static str],
}

impl Registry {
    /// Returns the kind of source with this name, or why there is none.
    pub(crate) fn source(&self, name: &str) -> Result<SourceType, String> {
        if let Some(pattern) = channels::pattern(name) {
            return Ok(SourceType::Channel(pattern));
        }
        let channels = ["kubemq.queue", "kubemq.events", "kubemq.query"];
        self.sources.find(name, "source.", |kind| &kind.about, &channels).map(SourceType::External)
    }

    /// Returns the kind of target with this name, or why there is none.
    pub(crate) fn target(&self, name: &str) -> Result<TargetType, String> {
        if let Some(pattern) = channels::pattern(name) {
            return Ok(TargetType::Channel(pattern));
        }
        let channels = ["kubemq.queue", "kubemq.events"];
        self.targets.find(name, "target.", |kind| &kind.about, &channels).map(TargetType::External)
    }
}

impl<K> Kinds<K> {
    /// Finds a kind by its name or an alias, with or without the `prefix` that older files use. The error may also
    /// suggest one of `channels`.
    fn find(
        &self,
        name: &str,
        prefix: &str,
        about: fn(&K) -> &KindInfo,
        channels: &[&'static str],
    ) -> Result<&'static K, String> {
        let lowercase = name.to_ascii_lowercase();
        let wanted = lowercase.strip_prefix(prefix).unwrap_or(&lowercase);
        let is_wanted = |about: &KindInfo| about.name == wanted || about.aliases.contains(&wanted);
        if let Some(kind) = self.built.iter().find(|kind| is_wanted(about(kind))) {
            return Ok(kind);
        }
        if let Some(OptionalKind { feature, .. }) = self.optional.iter().find(|kind| kind.names.contains(&wanted)) {
            return Err(format!(
                "kind `{name}` is not in this build, which lacks the feature `{feature}`; the packages include all \
                 features"
            ));
        }
        if self.unsupported.contains(&wanted) {
            return Err(format!("kind `{name}` is not supported in this version"));
        }
        let is_in_cloud = |kind: &str| CLOUDS.iter().any(|cloud| kind.starts_with(cloud));
        let names = self.built.iter().map(|kind| about(kind).name).chain(channels.iter().copied());
        let suggestion = did_you_mean(wanted, names.filter(|kind| is_in_cloud(wanted) || !is_in_cloud(kind)));
        let suggestion = if suggestion.is_empty() { ";" } else { &suggestion };
        Err(format!("kind `{name}` does not exist{suggestion} `kubemq bindings kinds` lists all kinds"))
    }
}

/// A registry without drivers.
#[cfg(test)]
pub(crate) static ECHO_ONLY: Registry = Registry {
    sources: Kinds { built: &[], optional: &[], unsupported: &[] },
    targets: Kinds {
        built: &[&crate::echo::KIND],
        optional: &[OptionalKind { feature: "redis", names: &["cache.redis"] }],
        unsupported: &[],
    },
};
