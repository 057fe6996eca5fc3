//! Generates the Markdown reference of all configuration keys and limits.
//!
//! `kubemq config reference` prints it. Its two parts are pages of the manual, and a test fails if either is stale.

use crate::config::keys;
use crate::limits;

/// Returns the page that lists all configuration keys.
#[must_use]
pub fn configuration() -> String {
    let mut text = String::from(
        "# Configuration\n\n\
         Flags override environment variables, which override the configuration file, which overrides the defaults. \
         The file is the one named by `--config` or the variable `CONFIG`, or else `./config.yaml`, in YAML or TOML. \
         Sizes are in bytes, or have a suffix KiB, MiB or GiB. Durations are in the unit of their key, or have their \
         own unit, such as 90s, 15m, 12h or 7d. `kubemq config example` prints a file with every key, and `kubemq \
         config print` shows the effective values and where they came from. Secrets and URLs may refer to a variable or a \
         file: see [Secrets](security.md#secrets).\n",
    );
    for key in keys::all() {
        let default = if key.default.is_empty() { String::new() } else { format!("Default: `{}`. ", key.default) };
        let variables = key.env.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
        text.push_str(&format!(
            "\n## `{}`\n\n{}\n\n{default}Values: {}. Environment: {variables}.\n",
            key.name,
            key.about,
            key.kind.values()
        ));
    }
    text
}

/// Returns the page that lists all limits.
#[must_use]
pub fn limits() -> String {
    let mut text = String::from(
        "# Limits\n\n\
         Everything that can grow is bounded by one of these limits. In each table, configurable limits come first, \
         with their key and default; the rest are fixed.\n",
    );
    text.push_str(&limits::markdown());
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_pages_of_the_manual_are_current() {
        for (page, text) in [("configuration", super::configuration()), ("limits", super::limits())] {
            let checked_in =
                std::fs::read_to_string(format!("{}/../deploy/manual/{page}.md", env!("CARGO_MANIFEST_DIR")));
            assert!(
                checked_in.is_ok_and(|checked_in| checked_in == text),
                "deploy/manual/{page}.md is stale: kubemq config reference {page} > deploy/manual/{page}.md"
            );
        }
    }
}
