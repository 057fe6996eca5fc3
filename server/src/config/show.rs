//! Displays the configuration: the effective values, and an example file with every key.

use kubemq_schema::AUTO;
use kubemq_schema::listing::{Line, with_unit};
use kubemq_schema::quantities::format_size;
use kubemq_security::Source;

use super::key::{Key, Kind};
use super::{Config, Value, keys};

/// The placeholder for a secret.
const HIDDEN: &str = "***";

/// Returns every key with its effective value and origin.
#[must_use]
pub fn listing(config: &Config) -> Vec<Line> {
    let line = |setting: &super::Setting| Line {
        key: setting.key.name,
        value: display_value(setting.key, &setting.value),
        unit: setting.key.implicit_unit(),
        origin: setting.origin.to_string(),
    };
    config.settings.iter().map(line).collect()
}

/// Formats a value for display, masking secrets.
pub(super) fn display_value(key: &Key, value: &Value) -> String {
    match (&key.kind, value) {
        (Kind::Secret, Value::Text(text)) if !text.is_empty() => HIDDEN.to_owned(),
        // A URL's credentials and query may be secret.
        (Kind::Url, Value::Text(text)) if !text.is_empty() => Source::Url(text.clone()).to_string(),
        (Kind::BytesOrAuto { .. }, Value::Number(0)) => AUTO.to_owned(),
        (Kind::Bytes { .. } | Kind::BytesOrAuto { .. }, Value::Number(bytes)) => format_size(*bytes),
        (_, value) => value.to_string(),
    }
}

/// Returns a configuration file with every key, its description, range and default.
#[must_use]
pub fn example() -> String {
    let mut text = String::from(
        "# Every key that the server supports, with its default. Keys that are omitted keep their default.\n\
         # Flags override environment variables, which override this file. Durations and sizes may have a unit:\n\
         # 90s, 15m, 12h, 7d, 1h30m; 512KiB, 64MiB, 2GiB.\n",
    );
    let mut sections: Vec<&str> = Vec::new();
    for key in keys::all() {
        let section = key.name.split_once('.').map_or("", |(section, _)| section);
        if !sections.contains(&section) {
            sections.push(section);
        }
    }
    sections.sort_by_key(|section| !section.is_empty());
    for section in sections {
        let indent = if section.is_empty() { "" } else { "  " };
        if !section.is_empty() {
            text.push_str(&format!("\n{section}:\n"));
        }
        for key in keys::all() {
            let (head, leaf) = key.name.split_once('.').unwrap_or(("", key.name));
            if head != section {
                continue;
            }
            let about = format!(
                "{} Values: {}. Environment: {}. Since {}.",
                key.about,
                key.kind.values(),
                key.env.join(", "),
                key.since
            );
            text.push('\n');
            for line in wrap(&about, 110) {
                text.push_str(&format!("{indent}# {line}\n"));
            }
            let comment = if is_commented_out(key) { "# " } else { "" };
            match with_unit(key.default, key.implicit_unit()).as_str() {
                "" => text.push_str(&format!("{indent}# {leaf}:\n")),
                // Quote it, because YAML reads a value that ends in a colon as a key.
                default if default.ends_with(':') => {
                    text.push_str(&format!("{indent}{comment}{leaf}: \"{default}\"\n"))
                }
                default => text.push_str(&format!("{indent}{comment}{leaf}: {default}\n")),
            }
        }
    }
    text
}

/// Returns whether a copy of the example must not state this key's default. Stating an address opens its port to other
/// machines, stating one of the switches turns a check off, stating `protocol` would hold a cluster back after its
/// next upgrade, and stating `maxRetention` deletes unread events.
fn is_commented_out(key: &Key) -> bool {
    let addresses = [&keys::GRPC_BIND, &keys::API_BIND, &keys::CLUSTER_BIND];
    let switches = [&keys::TOKENS, &keys::POLICY, &keys::REQUIRE_CLIENT_ID];

    addresses.into_iter().chain(switches).chain([&keys::PROTOCOL, &keys::RETENTION]).any(|other| other.name == key.name)
}

fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let full = lines.last().is_some_and(|line| !line.is_empty() && line.len() + 1 + word.len() > width);
        if full {
            lines.push(String::new());
        }
        if let Some(line) = lines.last_mut() {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Sources;

    #[test]
    fn example_is_valid_and_equals_the_defaults() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("example.yaml");
        std::fs::write(&file, example()).unwrap();
        let read = Config::load(&Sources { file: Some(file), ..Sources::default() }).unwrap();
        let bare = Config::load(&Sources::default()).unwrap();
        let values = |config: &Config| -> Vec<_> { listing(config).into_iter().map(|line| line.value).collect() };
        assert_eq!(values(&read), values(&bare));
        let from_file = listing(&read).iter().filter(|line| line.origin.starts_with("file ")).count();
        let is_stated = |key: &&Key| !key.default.is_empty() && !is_commented_out(key);
        assert_eq!(from_file, keys::all().filter(is_stated).count());

        let protocol = listing(&read).into_iter().find(|line| line.key == "cluster.protocol").unwrap();
        assert!(!protocol.origin.starts_with("file "), "a copy of the example would pin the protocol");
        assert!(read.security.local_only.clients && read.security.local_only.management);
    }

    #[test]
    fn the_example_in_the_repository_is_current() {
        let checked_in = include_str!("../../../deploy/config.example.yaml");
        assert!(
            checked_in == example(),
            "deploy/config.example.yaml is stale: kubemq config example > deploy/config.example.yaml"
        );
    }

    #[test]
    fn secrets_are_not_shown() {
        let key = Key::new("k", Kind::Secret, "");
        let shown = |text: &str| display_value(&key, &Value::Text(text.to_owned()));
        assert_eq!((shown("hunter2").as_str(), shown("").as_str()), (HIDDEN, ""));
        let sections = Value::Sections(vec![kubemq_schema::Tree::Value("hunter2".to_owned())]);
        assert_eq!(display_value(&Key { kind: Kind::Sections, ..key }, &sections), "1 given");
        let mut sources = Sources::default();
        let secrets = [
            ("AUTHENTICATION_ENABLE", "true"),
            ("AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE", "HS256"),
            ("AUTHENTICATION_JWT_CONFIG_KEY", "hush-key"),
            ("AUTHORIZATION_ENABLE", "true"),
            ("AUTHORIZATION_URL", "https://hush-user:hush-pass@policies.example/a?token=hush-token"),
        ];
        sources.environment.extend(secrets.map(|(name, text)| (name.to_owned(), text.to_owned())));
        let config = Config::load(&sources).unwrap();
        let shown = format!("{:?}", listing(&config));
        assert!(shown.contains("policies.example") && shown.contains(HIDDEN), "{shown}");
        assert!(!shown.contains("hush"), "{shown}");
        let security = &config.security;
        let settings = &config.settings;
        assert!(!format!("{security:?}{settings:?}").contains("hush"), "{security:?}");
    }

    #[test]
    fn each_value_is_shown_with_its_origin() {
        let mut sources = Sources::default();
        sources.environment.insert("LIMITS_TAIL_CACHE".to_owned(), "1073741824".to_owned());
        sources.assignment("--set", "grpc.port=0").unwrap();
        let lines = listing(&Config::load(&sources).unwrap());
        let find =
            |key: &str| lines.iter().find(|line| line.key == key).map(|line| (line.value.clone(), line.origin.clone()));
        assert_eq!(find("limits.tailCache"), Some(("1GiB".into(), "environment LIMITS_TAIL_CACHE".into())));
        assert_eq!(find("grpc.port"), Some(("0".into(), "flag --set grpc.port".into())));
        assert_eq!(find("api.port"), Some(("8080".into(), "default".into())));
        assert_eq!(lines.len(), keys::all().count());
    }
}
