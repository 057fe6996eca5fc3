//! `kubemq queues export` and `kubemq events_store export`: write the matches of a search as JSON lines.
#![expect(clippy::disallowed_types, reason = "writes the user's file; never runs in a node")]

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use kubemq_api::{ChannelKind, ExportPage};

use crate::browse::{Position, note_delayed, warn_if_withheld};
use crate::flags::integer;
use crate::management::{self, Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure, Progress, units};
use crate::selection::Selection;

/// The max number of messages that the broker returns for one request.
const MAX_PAGE_MESSAGES: u64 = 1000;

/// Write the matching messages as JSON lines, without consuming them
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq queues export orders.dead-letters --file dead.jsonl
  kubemq queues export orders --text timeout | jq -r .id
  kubemq events_store export prices --from 2026-01-31T12:00:00Z > prices.jsonl

Each line is one whole message, which `import` can send again.
Exits with code 3 if no message matches.")]
pub(crate) struct Export {
    /// The channel
    channel: String,
    /// Write to this file instead of standard output; it appears only once it is complete
    #[arg(short, long, value_name = "PATH", value_parser = crate::flags::path())]
    file: Option<PathBuf>,
    /// At most this many messages; the default is all
    #[arg(short, long, value_name = "COUNT", value_parser = integer::<u64>("messages", 1..=u64::MAX))]
    messages: Option<u64>,
    #[command(flatten)]
    position: Position,
    #[command(flatten)]
    selection: Selection,
}

impl Export {
    pub(crate) async fn run(&self, kind: ChannelKind, broker: &Management) -> Result<CommandOutcome, Failure> {
        let path = format!("/api/v1/channels/{}/{}/export", kind.name(), encode(&self.channel));
        let mut request = self.position.apply(self.selection.search()?);
        let mut file = self.file.as_deref().map(ExportFile::create).transpose()?;
        let max = self.messages.unwrap_or(u64::MAX);
        let mut exported = 0;
        let mut unreadable = 0;
        let mut withheld = 0;
        let mut delayed = 0;
        let mut is_stale = false;
        let mut progress = Progress::default();

        loop {
            request.limit = usize::try_from((max - exported).min(MAX_PAGE_MESSAGES)).ok();
            let page: ExportPage = broker.send(Method::POST, &path, &request).await?;
            let lines: String = page.items.iter().flat_map(|message| [message.get(), "\n"]).collect();
            progress.clear();
            match &mut file {
                Some(file) => file.write(lines.as_bytes())?,
                None => output::bytes(lines.as_bytes())?,
            }
            exported += page.items.len() as u64;
            unreadable += page.unreadable;
            withheld += page.withheld;
            delayed = page.delayed.max(delayed);
            is_stale |= page.stale;
            request.cursor = page.next;
            if request.cursor.is_none() || exported >= max {
                break;
            }
            progress.show(format_args!("exported {exported} messages"));
        }

        // An export without messages replaces no earlier one.
        file.filter(|_| exported > 0).map(ExportFile::finish).transpose()?;

        management::warn_if_incomplete(is_stale, &[]);
        warn_if_withheld(withheld);
        if unreadable > 0 {
            let messages = units::count(unreadable, "message");
            output::note(format_args!("warning: could not read {messages}: corrupt, or removed at that moment"));
        }
        note_delayed(delayed, "exports");
        if request.reverse && exported > 1 {
            output::note(format_args!(
                "the newest message is first; to keep their order, reverse the lines before an import"
            ));
        }

        output::note(format_args!("exported {}", units::count(exported, "message")));
        Ok(if exported == 0 { CommandOutcome::NothingReceived } else { CommandOutcome::Done })
    }
}

/// The mode of an export: only its owner can read and write it.
const PRIVATE_MODE: u32 = 0o600;

/// A file that is being written. Dropping it removes what is incomplete.
struct ExportFile {
    file: File,
    path: PathBuf,
    /// The name that it has until it is complete. A pipe, a device or a link is written directly.
    partial: Option<PathBuf>,
}

impl ExportFile {
    fn create(path: &Path) -> Result<Self, Failure> {
        let is_special = fs::symlink_metadata(path).is_ok_and(|metadata| !metadata.is_file());
        let mut partial = path.as_os_str().to_owned();
        partial.push(".partial");
        let partial = (!is_special).then(|| PathBuf::from(partial));
        let file = create_private(partial.as_deref().unwrap_or(path)).map_err(|error| failed(path, &error))?;
        Ok(Self { file, path: path.to_owned(), partial })
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.file.write_all(bytes).map_err(|error| failed(&self.path, &error))
    }

    /// Makes the file durable, because its messages are often deleted next.
    fn finish(mut self) -> Result<(), Failure> {
        let Some(partial) = &self.partial else { return Ok(()) };
        let directory = self.path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let renamed = self.file.sync_all().and_then(|()| fs::rename(partial, &self.path));
        renamed.and_then(|()| File::open(directory)?.sync_all()).map_err(|error| failed(&self.path, &error))?;
        self.partial = None;
        Ok(())
    }
}

impl Drop for ExportFile {
    fn drop(&mut self) {
        if let Some(partial) = &self.partial {
            fs::remove_file(partial).ok();
        }
    }
}

/// Creates or empties a file that only its owner can read.
fn create_private(path: &Path) -> io::Result<File> {
    let file = File::options().write(true).create(true).truncate(true).mode(PRIVATE_MODE).open(path)?;

    // A file that existed has kept its mode. That of a pipe or a device is not ours to change.
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.mode() & 0o777 != PRIVATE_MODE {
        // This fails on a file system without modes, and for the file of another user, who has chosen its readers.
        file.set_permissions(Permissions::from_mode(PRIVATE_MODE)).ok();
    }
    Ok(file)
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!("could not write {}: {error}", path.display()))
}
