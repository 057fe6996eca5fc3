//! Warnings about valid settings that have no effect, or are probably not read as they were meant.

use kubemq_proto::validate::wildcard_hint;
use kubemq_schema::{Tree, home, quantities, secret};

use super::checked::Checked;
use super::key::{Key, Value};
use super::load::Origin;
use super::{keys, retention};

/// Keys that give the same thing in different ways. The first that is set wins.
static ALTERNATIVES: [&[&Key]; 10] = [
    &[&keys::CERTIFICATE, &keys::CERTIFICATE_FILE],
    &[&keys::KEY, &keys::KEY_FILE],
    &[&keys::CLIENT_CA, &keys::CLIENT_CA_FILE],
    &[&keys::TOKEN_KEY, &keys::TOKEN_KEY_FILE, &keys::TOKEN_KEY_URL],
    &[&keys::LOCAL_KEY, &keys::LOCAL_KEY_FILE],
    &[&keys::POLICY_DATA, &keys::POLICY_FILE, &keys::POLICY_URL],
    &[&keys::ROUTING_DATA, &keys::ROUTING_FILE, &keys::ROUTING_URL],
    &[&keys::SECRET, &keys::SECRET_FILE],
    &[&keys::SECONDARY_SECRET, &keys::SECONDARY_SECRET_FILE],
    &[&keys::PEERS, &keys::ROUTES],
];

/// A key or the start of keys, and the keys of which they need one.
static PREREQUISITES: [(&str, &[&Key]); 10] = [
    ("store.offloadAfter", &[&keys::BUCKET_URL]),
    ("backup.keep", &[&keys::BUCKET_URL]),
    ("kafka.", &[&keys::KAFKA_ENABLE]),
    ("store.flushIntervalMilliseconds", &[&keys::DURABILITY]),
    ("routing.autoReload", &[&keys::ROUTING_URL]),
    ("api.oidc.", &[&keys::OIDC_ISSUER]),
    ("security.certificate", &[&keys::CLIENT_CA_FILE, &keys::CLIENT_CA]),
    ("cluster.tls.", &[&keys::PEERS, &keys::ROUTES]),
    ("cluster.replica", &[&keys::PEERS, &keys::ROUTES]),
    ("cluster.secret", &[&keys::PEERS, &keys::ROUTES]),
];

/// Returns whether a key names files or directories.
pub(super) fn is_path(key: &Key) -> bool {
    let others = [&keys::API_SOCKET, &keys::OIDC_CA_FILE, &keys::BINDING_FILES, &keys::SECRETS_DIRECTORY];
    key.is_path || others.iter().any(|other| other.name == key.name)
}

/// Returns a warning about a value, given as it was written and as it was read.
pub(super) fn of_value(key: &Key, tree: &Tree, value: &Value) -> Option<String> {
    let written = &tree.text();

    if is_path(key) {
        of_path(&value.to_string())
    } else if key.secret {
        of_secret(key, tree)
    } else if key.name == keys::PACK_AFTER.name || key.name == keys::OFFLOAD_AFTER.name {
        quantities::missing_unit(written, "seconds")
    } else if key.name == keys::RETENTION_RULES.name {
        retention::parse(written).ok()?.iter().find_map(|(pattern, _)| of_pattern(pattern))
    } else {
        key.missing_unit(written)
    }
}

fn of_path(path: &str) -> Option<String> {
    // The form with braces causes a warning in every setting.
    if path.starts_with('$') && !path.starts_with("${") {
        return Some(format!(
            "{path} is used as written, because a path cannot have variables: write ~/ or an absolute path"
        ));
    }

    home::warn_if_unexpanded(path)
}

/// Returns a warning if several secrets are written as a list in the file's own syntax, which joins them into one.
fn of_secret(key: &Key, tree: &Tree) -> Option<String> {
    let Tree::List(items) = tree else { return None };
    if items.len() < 2 || secret::is_key_material(&tree.text()) {
        return None;
    }

    let advice = if [keys::TOKEN_KEY.name, keys::LOCAL_KEY.name].contains(&key.name) {
        r#"put the whole list in quotes, as in '["NEW", "OLD"]'"#
    } else if [keys::SECRET.name, keys::SECONDARY_SECRET.name].contains(&key.name) {
        "`cluster.secret` and `cluster.secondarySecret` take one each"
    } else {
        return None;
    };
    Some(format!("the items of this list are joined into one secret: {advice}"))
}

/// Returns a warning if the pattern of a rule has another broker's wildcard.
pub(super) fn of_pattern(pattern: &str) -> Option<String> {
    Some(format!("the rule for `{pattern}` may match no channel: {}", wildcard_hint(pattern)?))
}

/// Returns a warning for each key that another one overrides, or that needs one which is not set. A feature that is
/// turned off explicitly may keep its settings.
pub(super) fn unused_keys(checked: &Checked) -> Vec<String> {
    let mut warnings = Vec::new();

    for alternatives in ALTERNATIVES {
        let mut given = alternatives.iter().filter(|key| checked.is_changed(key));
        let Some(first) = given.next() else { continue };
        warnings.extend(given.map(|key| format!("`{}` has no effect, because `{}` is set too", key.name, first.name)));
    }

    for (prefix, needed) in PREREQUISITES {
        if needed.iter().all(|key| checked.origin(key) == Some(&Origin::Default)) {
            let unused = keys::all().filter(|key| key.name.starts_with(prefix) && checked.is_changed(key));
            warnings.extend(unused.map(|key| format!("`{}` has no effect without `{}`", key.name, needed[0].name)));
        }
    }
    warnings
}
