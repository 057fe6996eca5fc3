//! Loads bindings from the `bindings` section of the server's configuration file and from the binding files that it
//! lists.
//!
//! All bindings are validated before anything starts. They can be reloaded at any time; if the new version is invalid,
//! the current one stays in effect. With `connectors.skipInvalid`, the node starts with those that are valid.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kubemq_connectors::{Binding, config};
use kubemq_drivers::REGISTRY;
use kubemq_gateway::Gateway;
use kubemq_runtime::sync::watch;
use kubemq_schema::{Entry, Resolver, Tree, file};

use super::key::Key;
use super::load::{DEFAULT_FILES, Origin, Problem, is_top_level_name, sets_protection};
use super::reload::{Reloader, published_error};
use super::watched::WatchedFiles;
use super::{Config, InvalidConfig, keys, legacy};

/// The bindings and their sources. Debug output shows only their number, because the environment contains secrets.
#[derive(Clone, Default)]
pub struct Bindings {
    /// All bindings, validated.
    pub all: Vec<Binding>,
    /// Why bindings were left out.
    pub problems: Vec<Problem>,
    /// Warnings about settings that have no effect, or that protect less than they seem to.
    pub warnings: Vec<String>,
    /// The directory with the secrets of the bindings from the API.
    pub secrets_directory: Option<PathBuf>,
    /// Whether one of the problems is a security setting of the server in a bindings file.
    has_misplaced_protection: bool,
    /// Whether a server uses the files. A file that is checked by itself may be a server's configuration.
    is_for_server: bool,
    /// Whether that server's clients must authenticate.
    server_authenticates: bool,
    /// The canonical path of the server's configuration file, whose other sections are read elsewhere.
    main_file: Option<PathBuf>,
    /// The files that define them.
    files: Vec<PathBuf>,
    /// Bindings defined in a variable rather than in a file.
    inline: Vec<Tree>,
    environment: BTreeMap<String, String>,
    /// Every file that was read while loading.
    watched: WatchedFiles,
}

impl std::fmt::Debug for Bindings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Bindings({})", self.all.len())
    }
}

impl Bindings {
    /// Loads the bindings from the configuration and from the files that it lists.
    pub(super) fn read(config: &Config, environment: &BTreeMap<String, String>) -> Result<Self, InvalidConfig> {
        let setting = |key: &Key| config.settings.iter().find(|setting| setting.key.name == key.name);
        let main = config.file.as_ref().map(PathBuf::from).filter(|path| path.is_file());
        let is_in_file = main.is_some() && setting(&keys::BINDINGS).is_none_or(|it| is_from_file(&it.origin));
        let inline = if is_in_file { Vec::new() } else { config.sections(&keys::BINDINGS).to_vec() };
        let directory = main.as_deref().and_then(Path::parent).map(Path::to_owned).unwrap_or_default();
        let text = |key: &Key| setting(key).map(|setting| setting.value.to_string()).unwrap_or_default();
        let extra_files = text(&keys::BINDING_FILES);
        let secrets = text(&keys::SECRETS_DIRECTORY);
        // A relative path is tried against the working directory first, then against the configuration file's
        // directory.
        let locate = |path: &str| if Path::new(path).exists() { path.into() } else { directory.join(path) };
        let extra_files = extra_files.split(',').map(str::trim).filter(|path| !path.is_empty()).map(locate);
        let secrets_directory = (!secrets.is_empty()).then(|| locate(&secrets));
        let main_file = main.as_ref().and_then(|path| path.canonicalize().ok());
        let files = main.filter(|_| is_in_file).into_iter().chain(extra_files).collect();

        let sources = Self {
            main_file,
            files,
            inline,
            secrets_directory,
            environment: environment.clone(),
            is_for_server: true,
            server_authenticates: config.security.authenticates(),
            ..Self::default()
        };

        let loaded = sources.load_valid();
        if config.skips_invalid_bindings && !loaded.has_misplaced_protection { Ok(loaded) } else { loaded.all_valid() }
    }

    /// Loads the bindings in one file.
    ///
    /// # Errors
    ///
    /// All errors found in the file.
    pub fn from_file(path: &Path) -> Result<Self, InvalidConfig> {
        let environment = super::process_environment();

        // A server would read a file of this name as its configuration, in which the other sections count.
        let is_main_file = DEFAULT_FILES.iter().any(|name| path.ends_with(name));
        let main_file = if is_main_file { path.canonicalize().ok() } else { None };

        Self { main_file, files: vec![path.to_owned()], environment, ..Self::default() }.load_valid().all_valid()
    }

    /// Starts a task that reloads the files. Returns the bindings, which follow each valid change.
    pub(crate) fn watch(mut self, gateway: &Gateway) -> watch::Receiver<Arc<[Binding]>> {
        let (reloading, current) = watch::channel(Arc::<[Binding]>::from(self.all.clone()));
        let items = std::mem::take(&mut self.all);
        let files = std::mem::take(&mut self.watched);

        for Problem { location, text } in &self.problems {
            tracing::error!("skipping an invalid binding until it is corrected: {location}: {text}");
        }
        let error = published_error(&self.problems);

        let load = move |files: &mut WatchedFiles| {
            let new = self.load_valid();
            // Also after an error, which may be about a secret's file that does not exist yet.
            *files = new.watched;
            if !new.problems.is_empty() {
                return Err(InvalidConfig { problems: new.problems });
            }

            new.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
            Ok(new.all)
        };
        let apply = move |reloaded: Vec<Binding>| reloading.send(reloaded.into());
        Reloader { name: keys::BINDINGS.name, items, files, error, load }.start(gateway, apply);
        current
    }

    /// Returns the bindings if none has a problem, or else all problems.
    fn all_valid(self) -> Result<Self, InvalidConfig> {
        if self.problems.is_empty() { Ok(self) } else { Err(InvalidConfig { problems: self.problems }) }
    }

    /// Reads the bindings that are valid, and notes the problems of the others.
    fn load_valid(&self) -> Self {
        let mut new = Self {
            all: Vec::new(),
            warnings: Vec::new(),
            has_misplaced_protection: false,
            watched: WatchedFiles::default(),
            ..self.clone()
        };
        let mut problems = Vec::new();
        let mut trees = Vec::new();
        for path in &self.files {
            let location = path.display().to_string();
            let tree = file::read(path).and_then(|text| {
                new.warnings.extend(super::unquoted::warnings(&location, &text));
                file::parse(&text, path)
            });
            trees.push((location, path.parent().unwrap_or(Path::new("")), tree));
        }

        let inline = Some(Tree::List(self.inline.clone())).filter(|_| !self.inline.is_empty());
        let inline = inline.map(|tree| (keys::BINDINGS.name.to_owned(), Path::new(""), Ok(tree)));
        new.watched.add(self.files.iter().cloned());

        for (location, directory, tree) in trees.into_iter().chain(inline) {
            let resolver = Resolver::new(self.environment.clone(), directory.to_owned());
            let problem = |text| Problem { location: location.clone(), text };
            let tree = match tree {
                Ok(tree) => tree,
                Err(error) => {
                    problems.push(problem(error.to_string()));
                    continue;
                }
            };

            problems.extend(new.report_server_settings(&location, &tree));
            let read = config::read_file(&tree, &REGISTRY, &resolver, is_top_level_name).unwrap_or_else(|errors| {
                problems.extend(errors.into_iter().map(problem));
                config::File { bindings: valid_bindings(&tree, &resolver), warnings: Vec::new() }
            });
            new.watched.add(resolver.files_read());
            new.warnings.extend(read.warnings.into_iter().map(|warning| format!("{location}: {warning}")));

            for binding in read.bindings {
                if new.all.iter().any(|other| other.name == binding.name) {
                    problems.push(problem(format!("duplicated binding names found: {}", binding.name)));
                } else if let Some(text) = missing_protection(&binding, self.server_authenticates) {
                    problems.push(problem(text));
                } else {
                    new.all.push(binding);
                }
            }
        }

        Self { problems, ..new }
    }

    /// Warns of the sections of a bindings file that belong in the server's configuration file. Returns an error for
    /// those with security settings.
    fn report_server_settings(&mut self, file: &str, contents: &Tree) -> Vec<Problem> {
        let mut problems = Vec::new();
        if self.main_file.is_some() && Path::new(file).canonicalize().ok() == self.main_file {
            return problems;
        }

        for Entry { name, line, tree } in contents.entries() {
            if name.eq_ignore_ascii_case(keys::BINDINGS.name) || !is_top_level_name(name) {
                continue;
            }

            let advice =
                if legacy::is_known(name) { "" } else { "; it counts only in the server's configuration file" };
            let text = format!("`{name}` (line {line}) has no effect in a bindings file{advice}");
            if self.is_for_server && sets_protection(name, tree) {
                self.has_misplaced_protection = true;
                problems.push(Problem::of_ignored_protection(file.to_owned(), &text));
            } else {
                self.warnings.push(format!("{file}: {text}"));
            }
        }
        problems
    }
}

/// Returns why one of the binding's sources would admit callers that the operator did not mean to admit.
fn missing_protection(binding: &Binding, server_authenticates: bool) -> Option<String> {
    binding.sources.iter().find_map(|source| {
        let about = source.kind.about();
        let text = (about.missing_protection)(&source.values, server_authenticates)?;
        Some(format!("binding `{}`: source {}: {text}", binding.name, about.name))
    })
}

/// Returns those bindings of an invalid file that are valid by themselves. Of several with one name, the first counts.
fn valid_bindings(tree: &Tree, resolver: &Resolver) -> Vec<Binding> {
    let entry = tree.entries().iter().find(|entry| entry.name.eq_ignore_ascii_case(keys::BINDINGS.name));
    let Tree::List(items) = entry.map_or(tree, |entry| &entry.tree) else { return Vec::new() };

    let read = |item: &Tree| config::read_file(&Tree::List(vec![item.clone()]), &REGISTRY, resolver, |_| false).ok();
    let valid = items.iter().filter_map(read).flat_map(|file| file.bindings);

    let mut names = BTreeSet::new();
    valid.filter(|binding| names.insert(binding.name.to_string())).collect()
}

fn is_from_file(origin: &Origin) -> bool {
    matches!(origin, Origin::File(_) | Origin::Default)
}

#[cfg(test)]
mod tests {
    use kubemq_connectors::describe::KindInfo;
    use kubemq_drivers::catalog;

    use super::*;

    fn read(text: &str) -> Result<Vec<Binding>, Vec<String>> {
        let tree = file::parse(text, Path::new("x.yaml")).unwrap();
        config::read_file(&tree, &REGISTRY, &Resolver::default(), is_top_level_name).map(|file| file.bindings)
    }

    /// Returns the YAML for a binding's source or target, using the example of its kind.
    fn end(end: &str, about: &KindInfo) -> String {
        let example: String = about.example.lines().map(|line| format!("        {line}\n")).collect();
        format!("    {end}:\n      kind: {}\n      properties:\n{example}", about.name)
    }

    #[test]
    fn example_of_each_kind_is_valid() {
        let query = catalog::sources()[4];
        let echo = catalog::targets().into_iter().find(|it| it.name == "echo");
        let sources = catalog::sources().into_iter().map(|about| (about, echo.unwrap()));
        let targets = catalog::targets().into_iter().map(|about| (query, about));
        for (source, target) in sources.chain(targets) {
            let text = format!("bindings:\n  - name: x\n{}{}", end("source", source), end("target", target));
            assert!(read(&text).is_ok(), "{}\n{text}", read(&text).unwrap_err().join("\n"));
        }
    }

    #[test]
    fn bindings_are_found_in_files_of_any_form() {
        let names = "name: a, source: {kind: queue, properties: {channel: c}}, target: {kind: echo}";
        let binding = "name: a";
        for text in [format!("bindings: [{{{names}}}]\napiPort: 8080\n"), format!("Bindings:\n- {{{names}}}\n")] {
            assert_eq!(read(&text).map(|all| format!("name: {}", all[0].name)), Ok(binding.to_owned()), "{text}");
        }
        assert_eq!(read("apiPort: 8080\nbindings:\n"), Ok(Vec::new()));
    }
}
