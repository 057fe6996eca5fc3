//! The two pages of the manual that `kubemq config reference` prints.

mod tasks;

use self::tasks::TASKS;
use crate::config::key::Key;

/// The page of the limits that users meet. It is not generated: tests compare its values with the code.
pub const LIMITS: &str = include_str!("../../../deploy/manual/limits.md");

const CONFIGURATION_INTRODUCTION: &str = "\
# Configuration

You can give a setting in a file, in an environment variable or as a flag. A flag overrides a variable, which overrides
the file. This file keeps stored events for a month:

```yaml
store:
  maxRetention: 30d
```

So does the variable `STORE_MAX_RETENTION=30d`, or the flag `--set store.maxRetention=30d`.

The server reads one file, in YAML or TOML: the one that `--config` or the variable `CONFIG` names. Without those, it looks
for `config.yaml`, `config.yml` or `config.toml`, first beside the program and then in the working directory.
`kubemq config example` prints a file with every key, `kubemq config check` finds the mistakes in yours, and
`kubemq config print` shows the effective values and where they came from.

Save every file as UTF-8, or as UTF-16 with a byte order mark. The extension `.yaml`, `.yml` or `.toml` decides its format.
Any other file, a pipe, or the text in `CONFIG` is TOML if it starts with `[table]` or `key =`, and otherwise YAML.

A size is in bytes, or has the suffix KiB, MiB or GiB. Write a duration with its unit, such as 90s, 15m, 12h or 7d. A
bare number has the unit that this page lists for its key, and causes a warning unless the key's name states that unit.
In a path, `~/` is the home directory. [Secrets](security.md#secrets) and URLs may refer to a variable or a file.

The settings are grouped by task:

";

/// Returns the page that lists all configuration keys.
#[must_use]
pub fn configuration() -> String {
    let mut text = String::from(CONFIGURATION_INTRODUCTION);
    text.extend(TASKS.iter().map(|task| format!("- [{}](#{})\n", task.title, task.anchor())));

    for task in TASKS {
        text.push_str(&format!("\n## {}\n\n{}\n", task.title, task.introduction));
        text.extend(task.keys().map(describe));
    }
    text
}

fn describe(key: &Key) -> String {
    let default = if key.default.is_empty() { String::new() } else { format!("Default: `{}`. ", key.default) };
    let values = key.kind.values();
    let variables = key.env.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");

    format!("\n### `{}`\n\n{}\n\n{default}Values: {values}. Environment: {variables}.\n", key.name, key.about)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_configuration_page_is_current() {
        assert!(
            include_str!("../../../deploy/manual/configuration.md") == super::configuration(),
            "the page is stale: kubemq config reference configuration > deploy/manual/configuration.md"
        );
    }
}
