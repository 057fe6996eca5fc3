//! The configuration of `kubemq server --temporary`.
//!
//! Such a broker inherits the directory and the environment of an application, and may be given the file of a real
//! broker. Neither may lead it to real data, into a cluster or onto the network.

use std::collections::BTreeMap;
use std::path::Path;

use kubemq_schema::Tree;

use super::key::Key;
use super::load::{Origin, Problem, RawConfig, RawValue, variable_sets_protection};
use super::{environment, keys};

const LOOPBACK: &str = "127.0.0.1";
/// The prefixes of the keys that need a bucket.
const BUCKET_KEYS: [&str; 3] = ["bucket.", "backup.", "store.offloadAfter"];

/// Returns only the variables with our prefix. Adds a warning if any of the others has the name of a setting.
pub(super) fn own_variables(
    mut variables: BTreeMap<String, String>,
    warnings: &mut Vec<String>,
) -> BTreeMap<String, String> {
    let ignored = environment::shared_names(&variables);
    if !ignored.is_empty() {
        warnings.push(format!(
            "{} in the environment: ignored, because a temporary broker reads only variables that start with {}; use \
             --set or --config",
            ignored.join(", "),
            environment::PREFIX
        ));
    }

    variables.retain(|name, _| name.starts_with(environment::PREFIX));
    variables
}

/// Sets the values of a temporary broker whose data directory is `data`.
pub(super) fn apply(raw: &mut RawConfig, data: &Path, variables: &BTreeMap<String, String>) {
    for key in [&keys::DATA, &keys::PEERS, &keys::ROUTES, &keys::SIZE] {
        if let Some(given) = raw.values.remove(key.name) {
            discard(raw, key, &given.origin);
        }
    }
    set(raw, &keys::DATA, &data.to_string_lossy());

    let bucket_origin = raw.values.get(keys::BUCKET_URL.name).map(|given| given.origin.clone());
    if let Some(origin @ (Origin::File(_) | Origin::Environment(_))) = bucket_origin {
        discard(raw, &keys::BUCKET_URL, &origin);
        raw.values.retain(|name, _| !BUCKET_KEYS.iter().any(|prefix| name.starts_with(*prefix)));
    }

    reject_ignored_protections(raw, variables);

    // A container needs another address, which only a flag may give.
    for key in [&keys::GRPC_BIND, &keys::API_BIND] {
        match raw.values.get(key.name) {
            Some(RawValue { origin: Origin::Flag(_), .. }) => continue,
            Some(RawValue { origin, tree, .. }) if tree.text() != LOOPBACK => raw.warnings.push(format!(
                "`{}` ({origin}) is ignored: a temporary broker listens on {LOOPBACK} unless --set gives the address",
                key.name
            )),
            _ => {}
        }
        set(raw, key, LOOPBACK);
    }

    for (key, default) in [(&keys::SEGMENT, "2MiB"), (&keys::DURABILITY, "interval")] {
        if !raw.values.contains_key(key.name) {
            set(raw, key, default);
        }
    }
}

/// A broker that a flag puts on the network must not ignore the variables that were to protect it.
fn reject_ignored_protections(raw: &mut RawConfig, variables: &BTreeMap<String, String>) {
    let is_published = |key: &Key| {
        let given = raw.values.get(key.name);
        given.is_some_and(|given| matches!(given.origin, Origin::Flag(_)) && given.tree.text() != LOOPBACK)
    };
    if !is_published(&keys::GRPC_BIND) && !is_published(&keys::API_BIND) {
        return;
    }

    for name in environment::shared_names(variables) {
        if variable_sets_protection(name, &variables[name]) {
            let text = "is not read by a temporary broker: use --set or --config";
            raw.problems.push(Problem::of_ignored_protection(format!("`{name}` in the environment"), text));
        }
    }
}

/// Reports a value that a temporary broker cannot use. Only a flag was certainly meant for it.
fn discard(raw: &mut RawConfig, key: &Key, origin: &Origin) {
    let location = format!("`{}` ({origin})", key.name);
    let reason = "a temporary broker runs alone, in a directory of its own under TMPDIR";

    if matches!(origin, Origin::Flag(_)) {
        raw.problems.push(Problem { location, text: format!("cannot be used with --temporary: {reason}") });
    } else {
        raw.warnings.push(format!("{location} is ignored: {reason}"));
    }
}

fn set(raw: &mut RawConfig, key: &'static Key, text: &str) {
    let origin = Origin::Flag("--temporary".to_owned());
    raw.values.insert(key.name, RawValue { tree: Tree::Value(text.to_owned()), origin, line: None });
}
