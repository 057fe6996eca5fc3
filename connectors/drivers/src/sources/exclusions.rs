//! The files that a watched folder leaves alone.

use std::path::Path;

use glob::{MatchOptions, Pattern};
use kubemq_connectors::{Failure, Field, Values};

pub(super) const EXCLUDE: Field = Field::list(
    "exclude",
    "patterns for the files and subfolders to leave alone, with `*`, `?`, `[a-z]` and `**`. A pattern with a `/` at its \
     start or in its middle matches the path within the watched folder, and may start with that folder as \
     `folders` has it; any other matches a name at any depth",
)
.example("*.tmp, drafts/*.csv");

pub(super) const EXCLUDE_TOOL_FILES: Field = Field::flag(
    "exclude_tool_files",
    "whether to leave alone what version control, file managers, editors and unfinished transfers create, such as \
     `.git`, `.gitkeep`, `.DS_Store`, `Thumbs.db`, `.a.swp`, `a~` and `a.part`",
)
.default("true");

const VERSION_CONTROL: &[&str] =
    &[".git", ".gitattributes", ".gitignore", ".gitkeep", ".gitmodules", ".hg", ".keep", ".svn"];
const FILE_MANAGERS: &[&str] = &[
    "$RECYCLE.BIN",
    "._*",
    ".directory",
    ".DS_Store",
    ".fseventsd",
    ".localized",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".Trash",
    ".Trash-*",
    ".Trashes",
    "[Dd]esktop.ini",
    "Icon\r",
    "Thumbs.db",
];
const EDITORS: &[&str] = &[
    "#*#",
    "*___jb_old___",
    "*___jb_tmp___",
    "*~",
    ".#*",
    ".*.kate-swp",
    ".*.sw[a-px]",
    ".goutputstream-*",
    ".idea",
    ".vscode",
    ".~lock.*#",
    "~$*",
];
/// A transfer that was interrupted leaves these closed, to resume them later.
const TRANSFERS: &[&str] = &["*.crdownload", "*.filepart", "*.part", "*.partial"];

const OPTIONS: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

#[derive(Clone, Default)]
pub(super) struct Exclusions {
    names: Vec<Pattern>,
    paths: Vec<Pattern>,
}

impl Exclusions {
    /// Reads the patterns for one of the watched folders.
    pub(super) fn read(values: &Values, folder: &str) -> Result<Self, Failure> {
        let mut texts = values.list(EXCLUDE.name);
        if values.flag(EXCLUDE_TOOL_FILES.name) {
            texts.extend([VERSION_CONTROL, FILE_MANAGERS, EDITORS, TRANSFERS].concat());
        }

        let mut exclusions = Self::default();
        for text in texts {
            let has_folder = text.trim_end_matches('/').contains('/');
            let patterns = if has_folder { &mut exclusions.paths } else { &mut exclusions.names };
            patterns.push(parse(text)?);

            // People also write the whole path, and a file that no pattern matches is deleted.
            if let Ok(rest) = Path::new(text.trim_start_matches("./")).strip_prefix(folder.trim_start_matches("./")) {
                exclusions.paths.push(parse(&rest.to_string_lossy())?);
            }
        }
        Ok(exclusions)
    }

    /// Returns whether a path within a watched folder is excluded. Its parents must have been checked before.
    pub(super) fn matches(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let path = path.to_string_lossy();

        self.names.iter().any(|pattern| pattern.matches_with(&name, OPTIONS))
            || self.paths.iter().any(|pattern| pattern.matches_with(&path, OPTIONS))
    }
}

fn parse(text: &str) -> Result<Pattern, Failure> {
    let invalid =
        |reason: &str| Failure::permanent(format_args!("`exclude` has the invalid pattern `{text}`: {reason}"));

    // The library would read these literally, and so exclude other files than the user meant.
    if text.starts_with('!') || text.contains('{') {
        return Err(invalid("`!` and `{a,b}` are not supported; list each pattern by itself"));
    }
    Pattern::new(text.trim_start_matches("./").trim_matches('/')).map_err(|error| invalid(error.msg))
}
