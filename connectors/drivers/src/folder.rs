//! A sandboxed local folder. No path or symbolic link can reach a file outside it.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cap_std::ambient_authority;
use cap_std::fs::{Dir, Metadata, OpenOptions, OpenOptionsExt as _};
use kubemq_connectors::Failure;
use kubemq_runtime::{Random, Tasks};

/// The name prefix of a file that is still being written.
const TEMP_FILE_PREFIX: &str = ".kubemq-";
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
        let to = Arc::clone(&to.root);
        let random = self.random.u64();
        self.run_blocking(path, move |dir, path| {
            let to = Dir::open_ambient_dir(to, ambient_authority())?;
            if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
                create_folders(&to, parent)?;
            }
            let reserved = reserve(&to, path, random)?;
            match dir.rename(path, &to, &reserved) {
                // The destination is on another file system.
                Err(error) if error.kind() == ErrorKind::CrossesDevices => dir
                    .copy(path, &to, &reserved)
                    .and_then(|_| to.open(&reserved)?.sync_all())
                    .and_then(|()| dir.remove_file(path)),
                moved => moved,
            }
            // The source file is still there, and a failure to remove the copy must not hide the error.
            .inspect_err(|_| drop(to.remove_file(&reserved)))
        })
        .await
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
