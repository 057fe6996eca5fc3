//! A sandboxed local folder. No path or symbolic link can reach a file outside it.

mod platform;

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cap_std::ambient_authority;
use cap_std::fs::{Dir, File, Metadata, OpenOptions, OpenOptionsExt as _};
use kubemq_connectors::Failure;
use kubemq_runtime::{Random, Tasks};

/// The name prefix of a file that is still being written, and of anything else that listings omit.
const TEMP_FILE_PREFIX: &str = ".kubemq-";
/// The subfolder for the files that are [moved aside](Folder::move_aside).
const ASIDE_FOLDER: &str = ".kubemq-ingested";
/// How many numbered names are tried for a file whose name is taken, before a random one.
const MAX_NUMBERED_NAMES: u64 = 100;
/// Maximum number of entries in one listing.
pub(crate) const MAX_LISTED_FILES: usize = 100_000;

/// A folder. It is opened again for each operation, so that it may be replaced or mounted again.
#[derive(Clone)]
pub(crate) struct Folder {
    root: Arc<Path>,
    tasks: Tasks,
    random: Random,
    file_mode: Option<u32>,
    write_state: fn(&File) -> WriteState,
}

/// A file or folder in a listing.
#[derive(Clone, Debug)]
pub(crate) struct FolderEntry {
    /// Its path within the folder; empty for the folder itself.
    pub(crate) path: PathBuf,
    /// Its metadata. Symbolic links are not followed.
    pub(crate) metadata: Metadata,
    /// Whether it is a folder whose contents this user may not list.
    pub(crate) is_unreadable: bool,
}

/// Whether any process has a file open for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux can tell"))]
pub(crate) enum WriteState {
    Open,
    Closed,
    Unknown,
}

impl Folder {
    /// Checks that a folder can be opened.
    ///
    /// # Errors
    ///
    /// Fails as unavailable if the folder does not exist or is not readable.
    pub(crate) async fn open(path: &str) -> Result<Self, Failure> {
        let folder = Self {
            root: Path::new(path).into(),
            tasks: Tasks::tokio(),
            random: Random::from_system(),
            file_mode: None,
            write_state: platform::write_state,
        };
        folder.run_blocking(PathBuf::new(), |_, _| Ok(())).await?;
        Ok(folder)
    }

    /// Sets the permissions of saved files, whatever the umask. By default only their owner can access them.
    pub(crate) fn with_file_mode(self, file_mode: Option<u32>) -> Self {
        Self { file_mode, ..self }
    }

    /// Writes a file atomically, replacing an existing one and creating missing parent folders. The file is fsynced
    /// when this returns.
    pub(crate) async fn save(&self, path: PathBuf, data: Bytes) -> Result<(), Failure> {
        let temp_name = format!("{TEMP_FILE_PREFIX}{:016x}", self.random.u64());
        let mode = self.file_mode;

        self.run_classified(path, classify_write, move |dir, path| {
            let name = path.file_name().ok_or(ErrorKind::InvalidFilename)?;
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            let is_new = parent.is_some_and(|parent| !dir.exists(parent));
            if let Some(parent) = parent {
                create_folders(dir, parent)?;
            }
            let folder = dir.open_dir(parent.unwrap_or(Path::new(".")))?;
            let written =
                write(&folder, &temp_name, &data, mode).and_then(|()| folder.rename(&temp_name, &folder, name));
            if let Err(error) = written {
                // Report the write error. A failure to remove the temporary file must not hide it.
                folder.remove_file(&temp_name).ok();
                return Err(error);
            }
            folder.open(".")?.sync_all()?;
            // New parent folders must be as durable as the file in them.
            let ancestor = path.ancestors().skip(2).filter(|_| is_new);
            ancestor
                .map(|ancestor| if ancestor.as_os_str().is_empty() { Path::new(".") } else { ancestor })
                .try_for_each(|ancestor| dir.open(ancestor)?.sync_all())
        })
        .await
    }

    /// Reads a file, and fails if it exceeds the size limit.
    pub(crate) async fn load(&self, path: PathBuf, max_bytes: u64) -> Result<Bytes, Failure> {
        self.run_blocking(path, move |dir, path| {
            let file = dir.open(path)?;
            let mut data = Vec::new();
            // The file may be growing, so limit the bytes read instead of trusting its reported size.
            file.take(max_bytes + 1).read_to_end(&mut data)?;
            if data.len() as u64 > max_bytes {
                return Err(io::Error::new(
                    ErrorKind::FileTooLarge,
                    format!("the file is larger than {max_bytes} bytes"),
                ));
            }
            Ok(data.into())
        })
        .await
    }

    /// Removes a file, or an empty folder.
    pub(crate) async fn remove(&self, path: PathBuf) -> Result<(), Failure> {
        self.run_blocking(path, |dir, path| {
            if dir.symlink_metadata(path)?.is_dir() { dir.remove_dir(path) } else { dir.remove_file(path) }
        })
        .await
    }

    /// Moves a file to the same path in another folder. If that name is taken, it gets a number, as in `a-1.txt`.
    pub(crate) async fn move_to(&self, path: PathBuf, to: &Self) -> Result<(), Failure> {
        self.transfer(path, to, |dir, path, to, reserved| match dir.rename(path, to, reserved) {
            // The destination is on another file system.
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                copy(dir, path, to, reserved).and_then(|()| dir.remove_file(path))
            }
            moved => moved,
        })
        .await
    }

    /// Like [`move_to`](Self::move_to), but leaves the file in place.
    pub(crate) async fn copy_to(&self, path: PathBuf, to: &Self) -> Result<(), Failure> {
        self.transfer(path, to, copy).await
    }

    async fn transfer(
        &self,
        path: PathBuf,
        to: &Self,
        fill: fn(&Dir, &Path, &Dir, &Path) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let to = Arc::clone(&to.root);
        let random = self.random.u64();
        self.run_blocking(path, move |dir, path| {
            let to = Dir::open_ambient_dir(to, ambient_authority())?;
            fill_free_name(&to, path, random, |reserved| fill(dir, path, &to, reserved)).map(drop)
        })
        .await
    }

    /// Moves a file into a hidden subfolder next to it, and returns its new path. That is on the same file system, so a
    /// process that has the file open goes on writing to it.
    pub(crate) async fn move_aside(&self, path: PathBuf) -> Result<PathBuf, Failure> {
        let aside = path.with_file_name(ASIDE_FOLDER).join(path.file_name().unwrap_or_default());
        self.rename(path, aside).await
    }

    /// Renames a file, and returns its new path. If that name is taken, it gets a number.
    pub(crate) async fn rename(&self, path: PathBuf, new_path: PathBuf) -> Result<PathBuf, Failure> {
        let random = self.random.u64();
        self.run_blocking(path, move |dir, path| {
            fill_free_name(dir, &new_path, random, |reserved| dir.rename(path, dir, reserved))
        })
        .await
    }

    /// Returns whether any process has a file open for writing.
    pub(crate) async fn write_state(&self, path: PathBuf) -> Result<WriteState, Failure> {
        let write_state = self.write_state;
        self.run_blocking(path, move |dir, path| Ok(write_state(&dir.open(path)?))).await
    }

    /// Makes the folder behave like a network share.
    #[cfg(test)]
    pub(crate) fn hide_write_states(&mut self) {
        self.write_state = |_| WriteState::Unknown;
    }

    /// Returns a file's metadata, without following a symbolic link.
    pub(crate) async fn metadata(&self, path: PathBuf) -> Result<Metadata, Failure> {
        self.run_blocking(path, |dir, path| dir.symlink_metadata(path)).await
    }

    /// Lists everything under a path, sorted by name with each folder before its contents, up to [`MAX_LISTED_FILES`]
    /// entries. Files that are still being written are omitted, and so are excluded paths with all that is in them.
    pub(crate) async fn list(
        &self,
        path: PathBuf,
        is_excluded: impl Fn(&Path) -> bool + Send + 'static,
    ) -> Result<Vec<FolderEntry>, Failure> {
        self.run_blocking(path, move |dir, path| {
            let mut found = Vec::new();
            let start = if path.as_os_str().is_empty() { Path::new(".") } else { path };
            let metadata = dir.metadata(start)?;
            list(
                &dir.open_dir(start)?,
                FolderEntry { path: path.to_owned(), metadata, is_unreadable: false },
                &is_excluded,
                &mut found,
            )?;
            Ok(found)
        })
        .await
    }

    /// Runs blocking file I/O off the runtime's worker threads.
    async fn run_blocking<T: Send + 'static>(
        &self,
        path: PathBuf,
        work: impl FnOnce(&Dir, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        self.run_classified(path, classify, work).await
    }

    async fn run_classified<T: Send + 'static>(
        &self,
        path: PathBuf,
        classify: fn(&Path, &io::Error) -> Failure,
        work: impl FnOnce(&Dir, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let root = Arc::clone(&self.root);
        let done = self.tasks.spawn_blocking("folder", move || {
            let dir = Dir::open_ambient_dir(&root, ambient_authority()).map_err(|error| {
                Failure::unavailable(format_args!("cannot open the folder {}: {error}", root.display()))
            })?;
            work(&dir, &path).map_err(|error| classify(&path, &error))
        });
        done.await.unwrap_or_else(|task_error| Err(Failure::unavailable(task_error)))
    }
}

/// Reserves `path` or a similar name, has `fill` put a file there, and returns the name.
fn fill_free_name(
    dir: &Dir,
    path: &Path,
    random: u64,
    fill: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<PathBuf> {
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        create_folders(dir, parent)?;
    }

    let reserved = reserve(dir, path, random)?;
    // The source file is still there, and a failure to remove the copy must not hide the error.
    fill(&reserved).inspect_err(|_| drop(dir.remove_file(&reserved)))?;
    Ok(reserved)
}

fn copy(dir: &Dir, path: &Path, to: &Dir, new_path: &Path) -> io::Result<()> {
    dir.copy(path, to, new_path)?;
    to.open(new_path)?.sync_all()
}

/// Creates an empty file at `path`, or under a similar name if that is taken, and returns its path.
fn reserve(dir: &Dir, path: &Path, random: u64) -> io::Result<PathBuf> {
    let numbered = (1..=MAX_NUMBERED_NAMES).chain([random]).map(|number| {
        let mut name = path.file_stem().unwrap_or_default().to_owned();
        name.push(format!("-{number}"));
        if let Some(extension) = path.extension() {
            name.push(".");
            name.push(extension);
        }
        path.with_file_name(name)
    });
    for candidate in std::iter::once(path.to_owned()).chain(numbered) {
        match dir.open_with(&candidate, OpenOptions::new().write(true).create_new(true)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => return created.map(|_| candidate),
        }
    }
    Err(ErrorKind::AlreadyExists.into())
}

fn create_folders(dir: &Dir, path: &Path) -> io::Result<()> {
    dir.create_dir_all(path).map_err(|error| match path.ancestors().find(|ancestor| dir.is_file(ancestor)) {
        Some(file) => io::Error::new(ErrorKind::NotADirectory, format!("`{}` is a file, not a folder", file.display())),
        None => error,
    })
}

fn write(folder: &Dir, name: &str, data: &[u8], mode: Option<u32>) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let mut file = folder.open_with(name, &options)?.into_std();

    file.write_all(data)?;
    if let Some(mode) = mode {
        file.set_permissions(std::fs::Permissions::from_mode(mode))?;
    }
    file.sync_all()
}

fn list(
    dir: &Dir,
    root: FolderEntry,
    is_excluded: &dyn Fn(&Path) -> bool,
    found: &mut Vec<FolderEntry>,
) -> io::Result<()> {
    let path = root.path.clone();
    found.push(root);
    let mut entries = dir.entries()?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(cap_std::fs::DirEntry::file_name);
    for entry in entries {
        if found.len() == MAX_LISTED_FILES {
            break;
        }
        let name = entry.file_name();
        if name.to_string_lossy().starts_with(TEMP_FILE_PREFIX) || is_excluded(&path.join(&name)) {
            continue;
        }
        // Skip entries that were deleted after the folder was read.
        let Ok(metadata) = entry.metadata() else { continue };
        let child = FolderEntry { path: path.join(&name), metadata, is_unreadable: false };
        if !child.metadata.is_dir() {
            found.push(child);
            continue;
        }
        let length = found.len();
        match entry.open_dir().and_then(|inner| list(&inner, child.clone(), is_excluded, found)) {
            Err(error) if error.kind() == ErrorKind::NotFound => found.truncate(length),
            // Such as `lost+found` in the root of a volume.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                found.truncate(length);
                found.push(FolderEntry { is_unreadable: true, ..child });
            }
            listed => listed?,
        }
    }
    Ok(())
}

/// Classifies the error of a write. A wrong owner, or a file in place of a folder, may affect all messages or this one.
fn classify_write(path: &Path, error: &io::Error) -> Failure {
    let failure = classify(path, error);
    // A folder in place of the file concerns only this name.
    let is_unknown =
        failure.class() == kubemq_connectors::FailureClass::Retryable && error.kind() != ErrorKind::IsADirectory;
    if is_unknown { Failure::ambiguous(failure) } else { failure }
}

/// Classifies an I/O error.
fn classify(path: &Path, error: &io::Error) -> Failure {
    let text = format!("{}: {error}", path.display());
    match error.kind() {
        // The library's sandbox error has no OS error code.
        ErrorKind::PermissionDenied if error.raw_os_error().is_none() => {
            Failure::permanent(format_args!("{} is outside the folder", path.display()))
        }
        ErrorKind::InvalidInput | ErrorKind::InvalidFilename | ErrorKind::FileTooLarge => Failure::permanent(text),
        ErrorKind::StorageFull
        | ErrorKind::QuotaExceeded
        | ErrorKind::ReadOnlyFilesystem
        | ErrorKind::StaleNetworkFileHandle => Failure::unavailable(text),
        // On a network share, another program may have locked the file.
        ErrorKind::ResourceBusy | ErrorKind::WouldBlock => Failure::unavailable(text),
        _ => Failure::retryable(text),
    }
}
