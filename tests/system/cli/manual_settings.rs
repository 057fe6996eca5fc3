//! Guarantee: every setting that the manual names exists.
//!
//! A name counts as a setting if it is written as code, has a dot, and starts with a section of the configuration.

use std::collections::BTreeSet;
use std::process::Command;

use kubemq_tests::manual::examples;
use kubemq_tests::process::binary;

use super::manual::pages;

/// Sections that the manual names as a whole. Any other must be written as `section.*`, so that it is not mistaken for
/// a key.
const SECTIONS: &[&str] = &["api.oidc", "authentication.jwtConfig", "authentication.localTokens"];

/// Names that only look like settings of the server.
const OTHER_NAMES: &[&str] = &[
    // Values of the chart.
    "amqp.enabled",
    "backup.claimName",
    "backup.schedule",
    "cluster.secretName",
    "cluster.tlsSecretName",
    "kafka.enabled",
    // Kafka's own settings.
    "log.flush.interval.messages",
    "security.protocol",
    // Tags of messages.
    "kafka.",
    "kafka.h.NAME",
    "kafka.h64.NAME",
    "kafka.header_order",
    "kafka.key",
    "kafka.key_b64",
    "kafka.null_headers",
    "kafka.partition",
    "kafka.timestamp_ms",
    "kafka.tombstone",
    // Channels and files.
    "bindings.NAME",
    "bindings.yaml",
    "kafka.T",
    "kafka.orders",
];

/// The names of the program's settings, without their aliases.
struct Settings(BTreeSet<String>);

impl Settings {
    fn of_the_program() -> Self {
        let output = Command::new(binary()).args(["config", "reference", "configuration"]).output().unwrap();
        let reference = String::from_utf8(output.stdout).unwrap();
        let headings = reference.lines().filter(|line| line.starts_with('#'));

        Self(headings.filter_map(|line| line.split('`').nth(1)).map(str::to_owned).collect())
    }

    fn has_section(&self, section: &str) -> bool {
        self.0.iter().any(|key| key.starts_with(&format!("{section}.")))
    }

    fn is_unknown(&self, name: &str) -> bool {
        let looks_like_setting = name.split_once('.').is_some_and(|(first, _)| self.has_section(first));
        if !looks_like_setting || OTHER_NAMES.contains(&name) || self.0.contains(name) {
            return false;
        }

        if name.ends_with(".*") || SECTIONS.contains(&name) {
            return !self.has_section(name.trim_end_matches(".*"));
        }

        !is_alias(name)
    }

    fn unknown_in<'a>(&self, page: &'a str) -> Vec<&'a str> {
        let prose = page.split("```").step_by(2);
        let spans = prose.flat_map(|text| text.split('`').skip(1).step_by(2));
        let commands = examples(page, "sh").into_iter().flat_map(str::lines).filter(|line| line.starts_with("kubemq "));
        let flags = commands.flat_map(|line| line.split("--set ").skip(1));

        let names =
            spans.chain(flags).filter_map(|code| code.trim_start_matches("--set ").split([':', '=', ' ']).next());
        names.filter(|name| self.is_unknown(name)).collect()
    }
}

fn is_alias(name: &str) -> bool {
    let output = Command::new(binary()).args(["config", "check", "--set", &format!("{name}=1")]).output().unwrap();
    !String::from_utf8_lossy(&output.stderr).contains("there is no such key")
}

#[test]
fn every_setting_in_the_manual_exists() {
    let settings = Settings::of_the_program();
    let pages = pages();

    let unknown: Vec<&str> = pages.iter().flat_map(|page| settings.unknown_in(page)).collect();
    assert!(unknown.is_empty(), "no such settings; correct them, or add them to OTHER_NAMES: {unknown:?}");
}

#[test]
fn the_check_finds_misspelled_keys_and_sections_that_are_used_as_keys() {
    let page = "`security.cert`, `security.cert.filename`, `api.opne: true`, `store.*` and `orders.dead`\n\
                ```sh\nkubemq server --set cluster.pears=a\n```\n";

    assert_eq!(Settings::of_the_program().unknown_in(page), ["security.cert", "api.opne", "cluster.pears"]);
}
