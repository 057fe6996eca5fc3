//! Collects raw values from flags, the environment and the file, without interpreting them.
//!
//! An unknown key in a file is an error that suggests the closest key. All errors are collected, so that one start
//! reports them all. Input that may belong to another program, because it was not explicitly passed to this one, is
//! ignored with a warning: a `config.yaml` or a `CONFIG` variable without any of our keys, and Kubernetes service
//! addresses. A security setting is never ignored: wherever it would be, that is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_schema::spelling::{self, similarity};
use kubemq_schema::{Entry, Resolver, Tree, file, home};

use super::key::{Key, Kind};
use super::{environment, keys, legacy, near_miss, temporary, unquoted};

/// Every example file up to version 0.7.0 states `requireSecret: false`, and with it all other defaults of its time.
const OLD_EXAMPLE: &str = "a cluster always needs its secret, so remove this key. A file from an older `config example` \
    also admits the whole network and deletes unread events: remove each `bindAddress`, `maxRetention`, \
    `requireClientId`, `completeGoPolls` and `autoReload` that you did not choose";

/// The files that are searched for when none is specified.
pub(super) const DEFAULT_FILES: [&str; 3] = ["config.yaml", "config.yml", "config.toml"];
/// The variable that holds a file path or a base64-encoded configuration. Many other programs use it too.
pub(super) const CONFIG_VARIABLE: &str = "CONFIG";
/// The variable with the address of the ports that have no other. The image sets it, because a variable for their own
/// keys would override a stricter address in the user's file.
pub(super) const DEFAULT_BIND_VARIABLE: &str = "KUBEMQ_DEFAULT_BIND_ADDRESS";
/// The min similarity between a key in an auto-discovered file and one of our keys for the file to count as ours.
const MIN_OWN_KEY_SIMILARITY: f64 = 0.8;

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A flag on the command line.
    Flag(String),
    /// An environment variable.
    Environment(String),
    /// A file, by its display name.
    File(String),
    /// The value was not set.
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(flag) => write!(f, "flag {flag}"),
            Self::Environment(name) => write!(f, "environment {name}"),
            Self::File(name) => write!(f, "file {name}"),
            Self::Default => f.write_str("default"),
        }
    }
}

/// A configuration error, which prevents the server from starting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The key and its origin, or the file.
    pub location: String,
    /// The error message.
    pub text: String,
}

impl Problem {
    /// Returns an error of a key, wherever its value came from.
    pub(super) fn of_key(key: &Key, text: impl Into<String>) -> Self {
        Self { location: format!("`{}`", key.name), text: text.into() }
    }

    /// Returns the error for a security setting that would have no effect, for the reason in `text`.
    pub(super) fn of_ignored_protection(location: String, text: &str) -> Self {
        Self { location, text: format!("{text} (a security setting must be corrected or removed)") }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "configuration validation error: {}: {}", self.location, self.text)
    }
}

/// All sources of values, highest precedence first: flags, environment, file.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The key, flag name and value of each flag.
    pub flags: Vec<(&'static Key, String, String)>,
    /// The process's environment variables.
    pub environment: BTreeMap<String, String>,
    /// The file specified on the command line.
    pub file: Option<PathBuf>,
    /// The directories that are searched when no file is specified.
    pub directories: Vec<PathBuf>,
    /// The memory available to the process, which some defaults follow.
    pub available_memory: Option<u64>,
    /// The data directory, if the broker is a temporary one.
    pub temporary_dir: Option<PathBuf>,
}

/// The raw value of a key, with its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RawValue {
    pub(super) tree: Tree,
    pub(super) origin: Origin,
    /// The line, if the value is from a file.
    pub(super) line: Option<usize>,
}

/// All raw values, not yet validated.
#[derive(Default)]
pub(super) struct RawConfig {
    /// Indexed by key name.
    pub(super) values: BTreeMap<&'static str, RawValue>,
    pub(super) warnings: Vec<String>,
    pub(super) problems: Vec<Problem>,
    /// The file that was read.
    pub(super) file: Option<String>,
    /// Resolves the references in secrets. Paths are relative to the file.
    pub(super) resolver: Resolver,
}

/// Collects the raw values from all sources.
pub(super) fn load(sources: &Sources) -> RawConfig {
    let mut raw = RawConfig::default();
    let mut environment = environment::without_service_links(&sources.environment, &mut raw.warnings);
    if sources.temporary_dir.is_some() {
        environment = temporary::own_variables(environment, &mut raw.warnings);
    }
    raw.report_misspelled_variables(&environment);

    match find_file(sources, &environment, &mut raw) {
        Ok(Some((name, tree))) => {
            raw.add_file(&name, &tree);
            raw.report_shadowed_files(sources, &name);
            raw.file = Some(name);
        }
        Ok(None) => {}
        Err(problem) => raw.problems.push(problem),
    }
    let directory = raw.file.as_deref().and_then(|file| Path::new(file).parent()).unwrap_or(Path::new(""));
    raw.resolver = Resolver::new(sources.environment.clone(), directory.to_owned());
    raw.add_environment(&environment);
    for (key, flag, text) in &sources.flags {
        raw.values.insert(
            key.name,
            RawValue { tree: Tree::Value(text.clone()), origin: Origin::Flag(flag.clone()), line: None },
        );
    }
    if let Some(data) = &sources.temporary_dir {
        temporary::apply(&mut raw, data, &sources.environment);
    }
    raw.add_default_address(&environment);
    raw
}

impl RawConfig {
    fn add_file(&mut self, name: &str, tree: &Tree) {
        let mut keys = FileKeys::default();
        let is_anchor = |entry: &Entry| !is_top_level_name(&entry.name) && tree.holds_anchors(entry);
        keys.gather("", &Tree::Section(tree.entries().iter().filter(|entry| !is_anchor(entry)).cloned().collect()));
        self.report_missing_values(name, &keys);

        for (path, [first, second]) in keys.repeated {
            self.problem(name, &path, format!("is given twice, in lines {first} and {second}"));
        }
        let mut found = keys.found;
        for key in keys::all() {
            // The first path that is set wins, but the others still count as known keys.
            for path in key.names().rev() {
                match found.remove(&path.to_ascii_lowercase()) {
                    Some(FileValue { path, line, tree: Tree::Section(_) }) => {
                        let wanted = if matches!(key.kind, Kind::Sections) { "a list" } else { "one value" };
                        self.problem(name, &path, format!("must be {wanted}, not a section (line {line})"));
                    }
                    Some(FileValue { path, tree, line }) => {
                        if let Some(RawValue { tree: other, line: Some(other_line), .. }) = self.values.get(key.name)
                            && *other != tree
                        {
                            self.warnings.push(format!(
                                "line {other_line} of {name} has no effect, because `{path}` in line {line} is the \
                                 same setting"
                            ));
                        }

                        let origin = Origin::File(name.to_owned());
                        self.values.insert(key.name, RawValue { tree, origin, line: Some(line) });
                    }
                    None => {}
                }
            }
        }
        for FileValue { path, line, tree } in found.into_values() {
            if let Some(meant) = near_miss::unprotected(&path, &tree.text()) {
                self.problem(name, &path, format!("there is no such key, did you mean `{meant}`? (line {line})"));
            } else if path.eq_ignore_ascii_case("cluster.requireSecret") && tree.text() == "false" {
                self.problem(name, &path, format!("{OLD_EXAMPLE} (line {line})"));
            } else if path.eq_ignore_ascii_case("authorization.disconnectRevoked") {
                self.warnings
                    .push(format!("`{path}` in {name} has no effect: a revoked client always loses its messages"));
            } else if legacy::is_known(&path) {
                self.report_unused_key(&path, &tree, name);
            } else {
                self.problem(name, &path, format!("{} (line {line})", unknown_key_message(&path)));
            }
        }
    }

    fn add_environment(&mut self, environment: &BTreeMap<String, String>) {
        let given = |name: &str| environment.get(name).map(String::as_str).filter(|text| !text.trim().is_empty());
        for key in keys::all() {
            if let Some((name, text)) = key.env.iter().find_map(|&name| Some((name, given(name)?))) {
                let origin = Origin::Environment(name.to_owned());
                self.values.insert(key.name, RawValue { tree: Tree::Value(text.to_owned()), origin, line: None });
            }
        }
        for name in legacy::ENVIRONMENT.iter().filter(|name| given(name).is_some()) {
            self.warnings.push(format!("`{name}` in the environment has no effect in this version"));
        }
    }

    fn add_default_address(&mut self, environment: &BTreeMap<String, String>) {
        let Some(address) = environment.get(DEFAULT_BIND_VARIABLE).filter(|text| !text.trim().is_empty()) else {
            return;
        };

        let origin = Origin::Environment(DEFAULT_BIND_VARIABLE.to_owned());
        let value = RawValue { tree: Tree::Value(address.clone()), origin, line: None };
        for key in [&keys::GRPC_BIND, &keys::API_BIND] {
            self.values.entry(key.name).or_insert_with(|| value.clone());
        }
    }

    fn report_misspelled_variables(&mut self, environment: &BTreeMap<String, String>) {
        for (name, advice) in environment::misspelled(environment) {
            let is_protection = variable_sets_protection(name, &environment[name]);
            self.report_ignored(
                format!("`{name}` in the environment"),
                format!("has no effect, {advice}"),
                is_protection,
            );
        }
    }

    /// Reports an unknown key in one of KubeMQ's sections. It may be one of ours, misspelled or indented too far.
    fn report_unused_key(&mut self, path: &str, tree: &Tree, file: &str) {
        let is_near = |name: &&str| {
            head(name) == head(path) && spelling::mistyped(spelling::leaf(path), [spelling::leaf(name)]).is_some()
        };
        let meant = unindented(path).or_else(|| keys::all().map(|key| key.name).find(is_near));

        let hint =
            meant.map(|name| format!("; if you mean `{name}`, correct its name or indentation")).unwrap_or_default();
        let is_address = meant.is_some_and(|name| name.to_ascii_lowercase().ends_with(".bindaddress"));
        let is_protection = is_address || sets_protection(path, tree);
        self.report_ignored(
            format!("`{path}` in {file}"),
            format!("has no effect in this version{hint}"),
            is_protection,
        );
    }

    /// Reports a file without any of our keys. It may still be meant for us, with the wrong indentation.
    fn report_foreign_file(&mut self, file: &str, contents: &Tree) {
        let mut keys = FileKeys::default();
        keys.gather("", contents);

        let is_nested = keys
            .found
            .values()
            .any(|FileValue { path, tree, .. }| unindented(path).is_some_and(|key| sets_protection(key, tree)));
        let is_flat = keys.found.contains_key("enable")
            && ["authentication", "authorization"].iter().any(|name| keys.lines.contains_key(*name));

        let is_protection = is_nested || is_flat;
        let advice = if is_protection {
            "check the indentation of its security settings"
        } else {
            "use `--config` to specify the configuration file"
        };
        let text = format!("is ignored because it contains no kubemq keys; {advice}");
        self.report_ignored(file.to_owned(), text, is_protection);
    }

    /// Reports a key that is written without a value, if its default may be less safe than what was meant.
    fn report_missing_values(&mut self, file: &str, written: &FileKeys) {
        for (key, is_protection) in [(&keys::DATA, false), (&keys::TOKENS, true), (&keys::POLICY, true)] {
            let path = key.name.to_ascii_lowercase();
            if let Some(line) = written.lines.get(&path)
                && !written.found.contains_key(&path)
            {
                let text = "has no effect, because it has no value; in YAML, a lone ~ means none";
                self.report_ignored(format!("`{}` in {file} (line {line})", key.name), text.to_owned(), is_protection);
            }
        }
    }

    /// Reports the files in the default locations that are not read, because the search has found `used` first.
    fn report_shadowed_files(&mut self, sources: &Sources, used: &str) {
        let mut candidates = default_files(sources).skip_while(|path| path != Path::new(used));
        let Some(first) = candidates.next() else { return };
        if sources.file.is_some() {
            return;
        }

        let mut seen = BTreeSet::from([first.canonicalize().ok()]);
        for path in candidates.filter(|path| seen.insert(path.canonicalize().ok())) {
            let Ok(Some(tree)) = file::read(&path).and_then(|text| parse_ours(&text, &path)) else { continue };

            let text = format!(
                "is not used as the configuration, because {used} is found first: merge them, or choose one with \
                 --config"
            );
            self.report_ignored(path.display().to_string(), text, sets_protection("", &tree));
        }
    }

    /// Warns of input that has no effect. If it asks for a protection, that is an error.
    fn report_ignored(&mut self, location: String, text: String, is_protection: bool) {
        if is_protection {
            self.problems.push(Problem::of_ignored_protection(location, &text));
        } else {
            self.warnings.push(format!("{location} {text}"));
        }
    }

    fn problem(&mut self, location: &str, key: &str, text: String) {
        self.problems.push(Problem { location: format!("`{key}` in {location}"), text });
    }
}

/// A key in a file, with its value.
struct FileValue {
    path: String,
    line: usize,
    tree: Tree,
}

/// The keys of a file, indexed by lowercase path.
#[derive(Default)]
struct FileKeys {
    found: BTreeMap<String, FileValue>,
    /// The line on which each key or section first appears.
    lines: BTreeMap<String, usize>,
    repeated: Vec<(String, [usize; 2])>,
}

impl FileKeys {
    /// Collects the keys in a subtree at the given path. A key without a value counts as not set.
    fn gather(&mut self, path: &str, tree: &Tree) {
        let Tree::Section(entries) = tree else { return };
        for Entry { name, line, tree } in entries {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            let lower = path.to_ascii_lowercase();
            if let Some(first) = self.lines.get(&lower) {
                self.repeated.push((path, [*first, *line]));
                continue;
            }
            self.lines.insert(lower.clone(), *line);
            let is_given = match tree {
                Tree::Value(_) | Tree::List(_) => true,
                // If a scalar key has a section as its value, report the key itself rather than its children.
                Tree::Section(entries) => is_key(&path) && !entries.is_empty(),
                Tree::Null => false,
            };
            if is_given {
                self.found.insert(lower, FileValue { path, line: *line, tree: tree.clone() });
            } else {
                self.gather(&path, tree);
            }
        }
    }
}

fn is_key(path: &str) -> bool {
    keys::all().any(|key| key.has_name(path))
}

/// Returns whether a name may stand at the top level of the server's configuration file.
pub(super) fn is_top_level_name(name: &str) -> bool {
    let section = head(name);
    let mut known = keys::all().flat_map(Key::names).chain(legacy::KEYS.iter().chain(legacy::SECTIONS).copied());
    known.any(|known| head(known).eq_ignore_ascii_case(section))
}

/// Returns whether the value or section at a dotted path asks for authentication, a policy or TLS.
pub(super) fn sets_protection(path: &str, tree: &Tree) -> bool {
    if let Tree::Section(entries) = tree {
        return entries.iter().any(|entry| sets_protection(&format!("{path}.{}", entry.name), &entry.tree));
    }

    let is_protection = |part: &str| matches!(part, "authentication" | "authorization" | "security");
    path.to_ascii_lowercase().split('.').any(is_protection) && !matches!(tree.text().as_str(), "" | "false" | "0")
}

/// Returns the key with which a longer path ends.
fn unindented(path: &str) -> Option<&str> {
    path.match_indices('.').map(|(dot, _)| &path[dot + 1..]).find(|rest| is_key(rest))
}

/// Returns whether a variable asks for authentication, a policy or TLS.
pub(super) fn variable_sets_protection(name: &str, text: &str) -> bool {
    sets_protection(&name.replace('_', "."), &Tree::Value(text.to_owned()))
}

/// Returns the files that exist in the default locations, in the order in which they are tried.
fn default_files(sources: &Sources) -> impl Iterator<Item = PathBuf> {
    sources.directories.iter().flat_map(|dir| DEFAULT_FILES.map(|name| dir.join(name))).filter(|path| path.is_file())
}

/// Returns the first part of a dotted path.
fn head(path: &str) -> &str {
    path.split('.').next().unwrap_or_default()
}

/// Returns the error message for an unknown key.
fn unknown_key_message(path: &str) -> String {
    match nearest(path) {
        Some(name) => format!("there is no such key, did you mean `{name}`?"),
        None => "there is no such key, `kubemq config print` lists all keys".to_owned(),
    }
}

/// Returns the known key that is most similar to a path. For the name of a section, that is its first key: a key of
/// the same name elsewhere, such as `cluster.tls.cert` for `security.cert`, has another purpose.
pub(super) fn nearest(path: &str) -> Option<&'static str> {
    let section = format!("{}.", path.to_ascii_lowercase());
    let first_in_section = keys::all().map(|key| key.name).find(|name| name.to_ascii_lowercase().starts_with(&section));

    first_in_section.or_else(|| spelling::nearest(path, keys::all().flat_map(Key::names)))
}

/// Finds and parses the configuration file, either the specified one or one in a default location. Returns its name and
/// contents.
fn find_file(
    sources: &Sources,
    environment: &BTreeMap<String, String>,
    raw: &mut RawConfig,
) -> Result<Option<(String, Tree)>, Problem> {
    if let Some(path) = &sources.file {
        let location = path.display().to_string();
        let tree = file::read(path).and_then(|text| {
            raw.warnings.extend(unquoted::warnings(&location, &text));
            file::parse(&text, path)
        });
        return tree
            .map(|tree| Some((location.clone(), tree)))
            .map_err(|error| Problem { location, text: error.to_string() });
    }
    let files = default_files(sources).map(|path| (path.display().to_string(), path, None));
    let variable =
        environment.get(CONFIG_VARIABLE).map(|text| text.trim()).filter(|text| !text.is_empty()).map(|config| {
            let path = home::expand(config);
            // A missing file is an error: its volume may not be mounted, and the data may be on the same volume.
            match decode_base64(config) {
                None if path.is_file() || is_named_like_ours(&path) => (path.display().to_string(), path, None),
                bytes => {
                    (format!("the variable {CONFIG_VARIABLE}"), PathBuf::new(), bytes.or_else(|| Some(config.into())))
                }
            }
        });
    for (location, path, bytes) in variable.into_iter().chain(files) {
        let text = bytes.map_or_else(|| file::read(&path), |bytes| file::read_from(&bytes[..]));
        let text = text.map_err(|error| Problem { location: location.clone(), text: error.to_string() })?;

        match parse_ours(&text, &path) {
            Ok(Some(tree)) => {
                raw.warnings.extend(unquoted::warnings(&location, &text));
                return Ok(Some((location, tree)));
            }
            Ok(None) => raw.report_foreign_file(&location, &file::parse(&text, &path).unwrap_or(Tree::Null)),
            Err(error) => return Err(Problem { location, text: error.to_string() }),
        }
    }
    Ok(None)
}

/// Parses the text, or returns `None` if it was written for another program.
fn parse_ours(text: &str, path: &Path) -> Result<Option<Tree>, file::FileError> {
    match file::parse(text, path) {
        Ok(tree) => Ok(Some(tree).filter(is_ours)),
        Err(_) if !mentions_ours(text) => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_named_like_ours(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    ["yaml", "yml", "toml"].iter().any(|ours| ours.eq_ignore_ascii_case(extension))
}

/// Returns whether a file is empty or has one of our keys, allowing for small misspellings.
fn is_ours(tree: &Tree) -> bool {
    let mut keys = FileKeys::default();
    keys.gather("", tree);
    let names = || keys::all().flat_map(|key| key.names());
    let is_ours = |path: &String| names().any(|name| similarity(path, name) >= MIN_OWN_KEY_SIMILARITY);
    // Exact names first, because comparing by similarity would slow every start.
    keys.lines.is_empty() || keys.lines.keys().any(|path| is_key(path)) || keys.lines.keys().any(is_ours)
}

/// Returns whether any line of an unparsable text starts with one of our sections or keys.
fn mentions_ours(text: &str) -> bool {
    let names: Vec<String> = keys::all().flat_map(Key::names).map(|name| head(name).to_ascii_lowercase()).collect();
    let is_padding = |letter: char| letter.is_whitespace() || "[{\"'".contains(letter);
    text.lines().any(|line| {
        let line = line.trim_start_matches(is_padding);
        let end = line.find(|letter: char| !letter.is_alphanumeric()).unwrap_or(line.len());
        let word = line[..end].to_ascii_lowercase();
        let is_key = line[end..].trim_start_matches(is_padding).starts_with([':', '=', '.', ']']);
        is_key && names.contains(&word)
    })
}

/// Decodes the variable's value from base64, or returns `None` if it is a path.
fn decode_base64(config: &str) -> Option<Vec<u8>> {
    if Path::new(config).exists() || config.contains(' ') {
        return None;
    }
    let joined: String = config.split_whitespace().collect();
    let bytes = STANDARD.decode(joined).ok()?;
    let text = kubemq_schema::text::decode(&bytes).ok()?;
    // A short path may happen to be valid base64, but then it decodes to control characters.
    text.chars().all(|letter| !letter.is_control() || letter.is_whitespace()).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_yaml(text: &str) -> RawConfig {
        let mut raw = RawConfig::default();
        raw.add_file("test.yaml", &file::parse(text, Path::new("test.yaml")).unwrap());
        raw
    }

    fn text(raw: &RawConfig, key: &str) -> Option<String> {
        raw.values.get(key).map(|given| given.tree.text())
    }

    fn problems(raw: &RawConfig) -> Vec<String> {
        raw.problems.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn yaml_and_toml_are_equivalent() {
        let yaml = from_yaml("grpc:\n  port: 50001\nQUEUE:\n  MaxDelaySeconds: '7'\ndata: /a\napi:\n");
        let mut toml = RawConfig::default();
        let same = "data = '/a'\n[grpc]\nport = 50001\n[queue]\nmaxdelayseconds = 7\n[api]\n";
        toml.add_file("test.yaml", &file::parse(same, Path::new("test.TOML")).unwrap());
        assert_eq!(problems(&yaml), Vec::<String>::new());
        let texts = |raw: &RawConfig| raw.values.iter().map(|(key, it)| (*key, it.tree.text())).collect::<Vec<_>>();
        assert_eq!(texts(&yaml), texts(&toml));
        assert_eq!(text(&yaml, "grpc.port"), Some("50001".into()));
        assert_eq!(text(&yaml, "queue.maxDelaySeconds"), Some("7".into()));
        assert_eq!(text(&yaml, "store.storePath"), Some("/a".into()));
        assert_eq!(yaml.values.len(), 3);
    }

    #[test]
    fn misspelled_keys_are_rejected_with_a_suggestion() {
        let rows = [
            ("grpc: {prot: 1}", "`grpc.prot`", "did you mean `grpc.port`?"),
            ("queue: {maxDelaySecond: 1}", "`queue.maxDelaySecond`", "did you mean `queue.maxDelaySeconds`?"),
            ("store: {maxDelaySeconds: 1}", "`store.maxDelaySeconds`", "did you mean `queue.maxDelaySeconds`?"),
            ("logs: {level: info}", "`logs.level`", "did you mean `log.level`?"),
            ("\nrest: {enabled: false}", "`rest.enabled`", "did you mean `rest.enable`? (line 2)"),
            ("security: {cert: a.pem}", "`security.cert`", "did you mean `security.cert.filename`?"),
            ("security: {key: a.pem}", "`security.key`", "did you mean `security.key.filename`?"),
            ("security: {ca: a.pem}", "`security.ca`", "did you mean `security.ca.filename`?"),
            ("zebra: 1", "`zebra`", "there is no such key, `kubemq config print` lists all keys"),
            ("grpc: 5", "`grpc`", "there is no such key"),
            ("host: {name: x}", "`host`", "must be one value, not a section"),
            ("grpc: {port: 1, Port: 2}", "`grpc.Port`", "is given twice, in lines 1 and 1"),
            (
                "authentication: {enable: false}\nauthentication: {}\n",
                "`authentication`",
                "is given twice, in lines 1 and 2",
            ),
            ("grpc: {port: 1}\napi: {}\nGRPC: {bodyLimit: 5}\n", "`GRPC`", "is given twice, in lines 1 and 3"),
            ("grpc.port: 1\ngrpc:\n  port: 1\n", "`grpc.port`", "is given twice, in lines 1 and 3"),
        ];
        for (file, location, text) in rows {
            let raw = from_yaml(file);
            let message = problems(&raw);
            assert_eq!(message.len(), 1, "{file}: {message:?}");
            assert!(message[0].contains(location) && message[0].contains(text), "{file}: {message:?}");
        }
    }

    #[test]
    fn top_level_keys_may_hold_anchors() {
        let raw = from_yaml("common: &common {bodyLimit: 4MiB}\nx-unused: {a: 1}\ngrpc: {<<: *common, port: 1}\n");
        assert_eq!((problems(&raw), text(&raw, "grpc.bodyLimit")), (vec![], Some("4MiB".into())));
    }

    #[test]
    fn all_errors_in_a_file_are_reported_together() {
        let raw = from_yaml("grpc: {prot: 1}\nzebra: 1\napi: {prot: 1}\n");
        assert_eq!(raw.problems.len(), 3);
    }

    #[test]
    fn unsupported_kubemq_keys_cause_a_warning() {
        let raw = from_yaml("broker: {diskSyncSeconds: 1}\nqueue: {maxInflight: 5}\nauthentication: {enable: false}\n");
        let warned = [
            "`broker.diskSyncSeconds` in test.yaml has no effect in this version",
            "`queue.maxInflight` in test.yaml has no effect in this version",
        ];
        assert_eq!((raw.warnings.as_slice(), problems(&raw).len()), (warned.map(str::to_owned).as_slice(), 0));
    }

    #[test]
    fn errors_do_not_quote_secrets() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("a.toml", "[security.key]\ndata = 'hush' hush\n"),
            ("a.yaml", "security:\n  key: {data: \"hush\" hush}\n"),
            ("a.yaml", "security:\n  key: {dta: hush}\n"),
        ] {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            let raw = load(&Sources { file: Some(path), ..Sources::default() });
            let message = problems(&raw).join("");
            assert!(!message.is_empty() && !message.contains("hush"), "{message}");
        }
    }

    #[test]
    fn flag_beats_environment_beats_file_and_commercial_names_win() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config.yaml");
        std::fs::write(&file, "grpc: {port: 1}\nconnectors: {grpc: {port: 2}}\nlog: {level: warn}\n").unwrap();
        let mut sources =
            Sources { directories: vec![dir.path().join("none"), dir.path().into()], ..Sources::default() };
        let raw = load(&sources);
        assert_eq!(
            raw.values["grpc.port"],
            RawValue { tree: Tree::Value("2".into()), origin: Origin::File(file.display().to_string()), line: Some(2) }
        );
        let environment = [("GRPC_PORT", "3"), ("CONNECTORS_GRPC_PORT", "4"), ("LOG_LEVEL", " "), ("API_PORT", "5")];
        sources.environment = environment.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
        let raw = load(&sources);
        let origin = Origin::Environment("CONNECTORS_GRPC_PORT".into());
        assert_eq!(raw.values["grpc.port"], RawValue { tree: Tree::Value("4".into()), origin, line: None });
        assert_eq!(text(&raw, "log.level"), Some("warn".into()), "an empty variable counts as not set");
        sources.flags = vec![(&super::super::keys::GRPC_PORT, "--grpc-port".into(), "6".into())];
        let raw = load(&sources);
        assert_eq!(
            raw.values["grpc.port"],
            RawValue { tree: Tree::Value("6".into()), origin: Origin::Flag("--grpc-port".into()), line: None }
        );
        assert_eq!(text(&raw, "api.port"), Some("5".into()));
    }

    #[test]
    fn the_default_address_yields_to_the_file() {
        let variables = [(CONFIG_VARIABLE, "api: {bindAddress: 127.0.0.1}"), (DEFAULT_BIND_VARIABLE, "::")];
        let environment = variables.map(|(name, text)| (name.to_owned(), text.to_owned())).into();

        let raw = load(&Sources { environment, ..Sources::default() });

        assert_eq!(text(&raw, "api.bindAddress").unwrap(), "127.0.0.1");
        assert_eq!(text(&raw, "grpc.bindAddress").unwrap(), "::");
        assert_eq!(raw.warnings, [""; 0]);
    }

    #[test]
    fn the_environment_holds_a_configuration_or_names_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("settings.toml");
        std::fs::write(&file, "grpc.port = 9").unwrap();
        let yaml = STANDARD.encode("grpc:\n  port: 7\n");
        let toml = STANDARD.encode("grpc.port = 8\n");
        let rows = [
            (yaml.clone(), Ok("7")),
            (yaml[..8].to_owned() + "\n" + &yaml[8..], Ok("7")),
            (toml, Ok("8")),
            (file.display().to_string(), Ok("9")),
            (dir.path().join("none.yaml").display().to_string(), Err("the file cannot be read")),
            (STANDARD.encode("\tgrpc = [\n"), Err("is not valid TOML")),
            ("{grpc: {port: 7}}".to_owned(), Ok("7")),
        ];
        for (config, expected) in rows {
            let sources = Sources { environment: [("CONFIG".to_owned(), config.clone())].into(), ..Sources::default() };
            let raw = load(&sources);
            match expected {
                Ok(port) => {
                    assert_eq!((text(&raw, "grpc.port"), problems(&raw)), (Some(port.to_owned()), vec![]), "{config}")
                }
                Err(message) => assert!(problems(&raw).join("").contains(message), "{config}: {:?}", raw.problems),
            }
        }
    }

    #[test]
    fn files_of_other_programs_are_ignored_unless_specified() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config.yaml");
        let directories = vec![dir.path().into()];
        let found = |text: &str| {
            std::fs::write(&file, text).unwrap();
            load(&Sources { directories: directories.clone(), ..Sources::default() })
        };
        let foreign = ["database: {url: x}\n", "{{ template }}\nserver: {{ port }}\n", "- a\n- b\n", "words"];
        for text in foreign {
            let raw = found(text);
            assert!(raw.file.is_none() && raw.problems.is_empty(), "{text}: {:?}", raw.problems);
            assert!(raw.warnings.concat().contains("config.yaml is ignored"), "{text}: {:?}", raw.warnings);
            let named = load(&Sources { file: Some(file.clone()), ..Sources::default() });
            assert!(!named.problems.is_empty(), "{text} was specified explicitly");
            let variable = [(CONFIG_VARIABLE.to_owned(), file.display().to_string())].into();
            let raw = load(&Sources { environment: variable, ..Sources::default() });
            assert_eq!((raw.warnings.len(), raw.problems.len()), (1, 0), "{text}");
        }
        // A typo in one of our files is an error, not a reason to ignore the file.
        for text in
            ["grpc: {prot: 1}", "stroe: {storePath: /d}", "store:\n  storePath: '/d\n", "security: {key: {dta: x}}"]
        {
            assert_eq!(found(text).problems.len(), 1, "{text}");
        }
        assert_eq!(found("# nothing\n").warnings, Vec::<String>::new());
        for config in ["production", "/etc", "/no/such/file", &STANDARD.encode("just words"), "{\"url\": 1}"] {
            let variable = [(CONFIG_VARIABLE.to_owned(), config.to_owned())].into();
            let raw = load(&Sources { environment: variable, directories: directories.clone(), ..Sources::default() });
            assert!(raw.warnings.concat().contains("CONFIG is ignored"), "{config}: {:?}", raw.warnings);
            assert_eq!((raw.problems.len(), raw.file), (0, Some(file.display().to_string())), "{config}");
        }
    }

    #[test]
    fn invalid_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let rows = [
            ("a.yaml", "grpc: [", "this is not valid YAML"),
            ("a.toml", "grpc = ", "this is not valid TOML"),
            ("a.toml", "grpc: {}", "this is not valid TOML"),
            ("a.conf", "grpc = [", "this is not valid TOML"),
            ("a.yaml", "- 1", "it contains no keys"),
        ];
        for (name, content, message) in rows {
            let path = dir.path().join(name);
            std::fs::write(&path, content).unwrap();
            let raw = load(&Sources { file: Some(path), ..Sources::default() });
            assert!(problems(&raw).join("").contains(message), "{content}: {:?}", raw.problems);
        }
        let path = dir.path().join("large.yaml");
        std::fs::write(&path, "#".repeat(2 << 20)).unwrap();
        let raw = load(&Sources { file: Some(path), ..Sources::default() });
        assert!(problems(&raw).join("").contains("too large"), "{:?}", raw.problems);
        let path = dir.path().join("empty.yaml");
        std::fs::write(&path, "# nothing\n").unwrap();
        let raw = load(&Sources { file: Some(path), ..Sources::default() });
        assert_eq!((raw.problems.len(), raw.values.len()), (0, 0));
    }
}
