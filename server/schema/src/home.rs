//! Paths that start with `~`. A shell expands it only at the start of an argument, and never in a file.

use std::path::{Path, PathBuf};

/// Replaces a leading `~` with the home directory of this process.
#[must_use]
pub fn expand(path: impl AsRef<Path>) -> PathBuf {
    expand_to(path.as_ref(), std::env::var("HOME").ok().as_deref())
}

/// A path that exists as written stays, because versions up to 0.6.0 have stored data in a directory named `~`.
pub(crate) fn expand_to(path: &Path, home: Option<&str>) -> PathBuf {
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) if !home.is_empty() && matches!(path.try_exists(), Ok(false)) => {
            // A final slash tells some commands that the path is a directory.
            let expanded = Path::new(home).join(rest);
            if path.to_string_lossy().ends_with('/') { expanded.join("") } else { expanded }
        }
        _ => path.to_owned(),
    }
}

/// Returns a warning if one of these comma-separated paths starts with a `~` that could not be expanded.
#[must_use]
pub fn warn_if_unexpanded(paths: &str) -> Option<String> {
    let path = paths.split(',').map(str::trim).find(|path| path.starts_with('~'))?;
    let cause = if Path::new(path).exists() { "it already exists there" } else { "the home directory is unknown" };

    Some(format!("{path} is below the working directory, because {cause}: write an absolute path"))
}
