//! The `source` and `target` sections of a binding.

use std::collections::BTreeMap;

use super::problem::Location;
use super::{ConfigReader, Entry, Tree, api, find_entry, is_one_of, line_of, secrets};
use crate::binding::{self, BindingEndpoint, SourceType, TargetType};
use crate::{KindInfo, Registry, secret};

/// What differs between parsing a binding's sources and parsing its targets.
pub(super) struct Side<K> {
    /// The key of the section, which is also its name in error messages.
    singular: &'static str,
    /// The alternative key of the section.
    plural: &'static str,
    find_kind: fn(&Registry, &str) -> Result<K, String>,
    describe: fn(&K) -> &'static KindInfo,
}

pub(super) const SOURCES: Side<SourceType> =
    Side { singular: "source", plural: "sources", find_kind: Registry::source, describe: SourceType::about };
pub(super) const TARGETS: Side<TargetType> =
    Side { singular: "target", plural: "targets", find_kind: Registry::target, describe: TargetType::about };

impl ConfigReader<'_> {
    /// Parses the sources or the targets: either one with `properties`, or several of one kind under `connections`.
    pub(super) fn endpoints<K: Copy>(
        &mut self,
        entries: &[Entry],
        side: &Side<K>,
        raw_settings: &mut binding::RawSettings,
    ) -> Vec<BindingEndpoint<K>> {
        let singular = side.singular;
        let Some(entry) = find_entry(entries, singular).or_else(|| find_entry(entries, side.plural)) else {
            let location = Location::MissingBeside(line_of(entries, "name"), singular.to_owned());
            self.report(location, format_args!("`{singular}` is missing"), "");
            return Vec::new();
        };
        let Tree::Section(section) = &entry.tree else {
            self.problem(entry.line, format_args!("`{singular}` must be a section with `kind` and `properties`"));
            return Vec::new();
        };

        self.check_keys(section, singular);
        let Some(kind) = self.endpoint_kind(section, entry.line, side) else { return Vec::new() };
        let info = (side.describe)(&kind);

        // Problems with the properties name the endpoint as well as the binding.
        let binding_context = std::mem::take(&mut self.context);
        self.context = format!("{binding_context}, {singular} {}", info.name);

        let mut endpoints = Vec::new();
        for properties in self.connections(section, side.plural) {
            endpoints.extend(self.endpoint(kind, info, &properties, entry.line, raw_settings));
        }

        self.context = binding_context;
        endpoints
    }

    /// Looks up the `kind` of a section. Reports a problem and returns `None` if it is missing, unknown or not allowed.
    fn endpoint_kind<K>(&mut self, section: &[Entry], section_line: usize, side: &Side<K>) -> Option<K> {
        let singular = side.singular;
        let name = match find_entry(section, "kind").map(|entry| &entry.tree) {
            Some(Tree::Value(text)) if !text.trim().is_empty() => text.trim(),
            _ => {
                let location = Location::MissingBelow(section_line, "kind".to_owned());
                self.report(location, format_args!("binding {singular} error, kind cannot be empty"), "");
                return None;
            }
        };

        let line = line_of(section, "kind");
        let found = (side.find_kind)(self.registry, name).map_err(|problem| format!("{singular} {problem}"));
        let kind = self.or_report(found, line)?;

        if self.is_from_api()
            && let Some(restriction) = api::restriction((side.describe)(&kind), None)
        {
            self.problem(line, restriction);
            return None;
        }
        Some(kind)
    }

    /// Parses the properties of one connection, and adds their text to `raw_settings`.
    fn endpoint<K>(
        &mut self,
        kind: K,
        info: &'static KindInfo,
        properties: &[Entry],
        section_line: usize,
        raw_settings: &mut binding::RawSettings,
    ) -> Option<BindingEndpoint<K>> {
        let locate_missing = |name: &str| match properties.first() {
            Some(first) => Location::MissingBeside(first.line, name.to_owned()),
            None => Location::MissingBelow(section_line, format!("properties/{name}")),
        };
        let (mut texts, values) = self.values(properties, &locate_missing, &[info.fields], info.ignored, &[]);

        let mut masked = binding::masked(info.fields, &texts);
        if self.is_from_api() {
            self.restrict(info, properties, &mut masked);
            if let Some(restriction) = values.as_ref().and_then(info.api_restriction) {
                self.problem(section_line, restriction);
            }
        }

        texts.insert("kind".to_owned(), info.name.to_owned());
        raw_settings.0.push(texts);

        values.map(|values| BindingEndpoint { kind, values, masked })
    }

    /// Reports the unknown and the repeated keys of a `source` or `target` section.
    fn check_keys(&mut self, section: &[Entry], singular: &str) {
        for Entry { name, line, .. } in section {
            if !is_one_of(name, &["kind", "name", "properties", "connections"]) {
                self.problem(
                    *line,
                    format_args!("unknown key `{name}` in `{singular}`; settings belong under `properties`"),
                );
            }
        }

        for name in ["kind", "properties", "connections"] {
            self.reject_repeated(section, &[name]);
        }
    }

    /// Reports the properties that the API does not accept, and masks those that come from a secret.
    fn restrict(&mut self, info: &KindInfo, properties: &[Entry], masked: &mut BTreeMap<String, String>) {
        for Entry { name, line, tree } in properties {
            if let Some(restriction) = api::restriction(info, Some(name)) {
                self.problem(*line, restriction);
            }
            if secrets::is_referred_to(tree) {
                masked.insert(name.to_ascii_lowercase(), secret::MASK.to_owned());
            }
        }
    }

    /// Returns the settings of each connection of a source or target.
    fn connections(&mut self, section: &[Entry], plural: &str) -> Vec<Vec<Entry>> {
        let properties = self.section(section, "properties");
        let Some(Entry { line, tree, .. }) = find_entry(section, "connections") else { return vec![properties] };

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
