//! The `source` and `target` sections of a binding.

use std::collections::BTreeMap;

use super::problem::Location;
use super::{ConfigReader, Entry, Tree, api, find_entry, is_one_of, line_of, secrets};
use crate::binding::{self, BindingEndpoint};
use crate::{KindInfo, Registry, secret};

impl ConfigReader<'_> {
    /// Parses the sources or the targets: either one with `properties`, or several of one kind under `connections`.
    pub(super) fn endpoints<K: Copy>(
        &mut self,
        entries: &[Entry],
        singular: &str,
        plural: &str,
        raw_settings: &mut binding::RawSettings,
        kind: fn(&Registry, &str) -> Result<K, String>,
        about: fn(&K) -> &'static KindInfo,
    ) -> Vec<BindingEndpoint<K>> {
        let Some(entry) = find_entry(entries, singular).or_else(|| find_entry(entries, plural)) else {
            let location = Location::MissingBeside(line_of(entries, "name"), singular.to_owned());
            self.report(location, format_args!("`{singular}` is missing"), "");
            return Vec::new();
        };
        let Tree::Section(end) = &entry.tree else {
            self.problem(entry.line, format_args!("`{singular}` must be a section with `kind` and `properties`"));
            return Vec::new();
        };
        self.check_keys(end, singular);
        let name = match find_entry(end, "kind").map(|entry| &entry.tree) {
            Some(Tree::Value(kind)) if !kind.trim().is_empty() => kind.trim(),
            _ => {
                let location = Location::MissingBelow(entry.line, "kind".to_owned());
                self.report(location, format_args!("binding {singular} error, kind cannot be empty"), "");
                return Vec::new();
            }
        };
        let kind = kind(self.registry, name).map_err(|problem| format!("{singular} {problem}"));
        let Some(kind) = self.or_report(kind, line_of(end, "kind")) else { return Vec::new() };
        let about = about(&kind);
        if let Some(restriction) = api::restriction(about, None).filter(|_| self.is_from_api()) {
            self.problem(line_of(end, "kind"), restriction);
            return Vec::new();
        }
        let context = std::mem::take(&mut self.context);
        self.context = format!("{context}, {singular} {}", about.name);
        let connections = self.connections(end, plural);
        let mut ends = Vec::with_capacity(connections.len());
        for connection in connections {
            let missing = |name: &str| match connection.first() {
                Some(first) => Location::MissingBeside(first.line, name.to_owned()),
                None => Location::MissingBelow(entry.line, format!("properties/{name}")),
            };
            let (mut texts, values) = self.values(&connection, &missing, &[about.fields], about.ignored, &[]);
            let mut shown = binding::masked(about.fields, &texts);
            if self.is_from_api() {
                self.restrict(about, &connection, &mut shown);
            }
            texts.insert("kind".to_owned(), about.name.to_owned());
            raw_settings.0.push(texts);
            ends.extend(values.map(|values| BindingEndpoint { kind, values, masked: shown }));
        }
        self.context = context;
        ends
    }

    /// Reports the unknown and the repeated keys of a `source` or `target` section.
    fn check_keys(&mut self, end: &[Entry], singular: &str) {
        for Entry { name, line, .. } in end {
            if !is_one_of(name, &["kind", "name", "properties", "connections"]) {
                self.problem(
                    *line,
                    format_args!("unknown key `{name}` in `{singular}`; settings belong under `properties`"),
                );
            }
        }
        for name in ["kind", "properties", "connections"] {
            self.reject_repeated(end, &[name]);
        }
    }

    /// Reports the properties that the API does not accept, and masks those that come from a secret.
    fn restrict(&mut self, kind: &KindInfo, properties: &[Entry], shown: &mut BTreeMap<String, String>) {
        for Entry { name, line, tree } in properties {
            if let Some(restriction) = api::restriction(kind, Some(name)) {
                self.problem(*line, restriction);
            }
            if secrets::is_referred_to(tree) {
                shown.insert(name.to_ascii_lowercase(), secret::MASK.to_owned());
            }
        }
    }

    /// Returns the settings of each connection of a source or target.
    fn connections(&mut self, end: &[Entry], plural: &str) -> Vec<Vec<Entry>> {
        let properties = self.section(end, "properties");
        let Some(Entry { line, tree, .. }) = find_entry(end, "connections") else { return vec![properties] };
        for Entry { name, line, .. } in &properties {
            self.problem(
                *line,
                format_args!("`{name}` in `properties` does not apply to `connections`: set it in each connection"),
            );
        }
        match tree {
            Tree::List(items) if !items.is_empty() => {
                if items.iter().any(|item| matches!(item, Tree::Value(_) | Tree::List(_))) {
                    self.problem(*line, "each item of `connections` must be a section");
                }
                items.iter().map(|item| item.entries().to_vec()).collect()
            }
            _ => {
                self.problem(*line, format_args!("binding {plural} error, no connections found"));
                Vec::new()
            }
        }
    }
}
