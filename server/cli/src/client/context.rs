//! Contexts: the addresses and credentials of a broker, and the file that keeps them under names.
#![expect(clippy::disallowed_types, reason = "writes the user's file; never runs in a node")]

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use kubemq_schema::{home, text};
use serde::{Deserialize, Serialize};

use super::credentials::Credentials;
use super::{ADDRESS_VARIABLE, CONTEXTS_FILE_VARIABLE, MANAGEMENT_VARIABLE, variable};
use crate::output::Failure;

/// How to reach one broker.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Context {
    /// The gRPC addresses of its nodes.
    pub(crate) addresses: Vec<String>,
    /// The addresses of their management ports. If there are none, the broker is asked.
    pub(crate) management: Vec<String>,
    pub(crate) client_id: Option<String>,
    #[serde(flatten)]
    pub(crate) credentials: Credentials,
}

impl Context {
    pub(super) fn from_environment() -> Self {
        let list = |name| variable(name).map(|text| split(&text)).unwrap_or_default();
        Self {
            addresses: list(ADDRESS_VARIABLE),
            management: list(MANAGEMENT_VARIABLE),
            client_id: None,
            credentials: Credentials::from_environment(),
        }
    }

    /// Takes what is not set here from `other`. Other gRPC addresses may be another broker's, so they do not take the
    /// management addresses.
    pub(crate) fn or(self, other: Self) -> Self {
        let keeps_management = self.addresses.is_empty() && self.management.is_empty();
        Self {
            management: if keeps_management { other.management } else { self.management },
            addresses: if self.addresses.is_empty() { other.addresses } else { self.addresses },
            client_id: self.client_id.or(other.client_id),
            credentials: self.credentials.or(other.credentials),
        }
    }
}

/// Splits a comma-separated list of addresses.
pub(crate) fn split(list: &str) -> Vec<String> {
    list.split(',').map(|address| address.trim().to_owned()).collect()
}

/// The contents of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Contexts {
    /// The name of the context that commands use unless they are told otherwise.
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Context>,
}

impl Contexts {
    /// Returns the path of the file, unless the user has no home directory.
    fn path() -> Option<PathBuf> {
        let home = || variable("HOME").map(|home| PathBuf::from(home).join(".config"));
        let default =
            || Some(variable("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home)?.join("kubemq/contexts.json"));
        variable(CONTEXTS_FILE_VARIABLE).map(home::expand).or_else(default)
    }

    /// Reads the file. Without one there are no contexts.
    pub(crate) fn load() -> Result<Self, Failure> {
        // In a container, the home directory may belong to another user.
        let Some(path) = Self::path().filter(|path| path.exists()) else { return Ok(Self::default()) };
        let contexts = fs::read(&path).and_then(|bytes| {
            let text = text::decode(&bytes).map_err(io::Error::other)?;
            Ok(serde_json::from_str(&text)?)
        });
        contexts.map_err(|error| {
            Failure::Usage(format!("cannot read the contexts in {}: {error}; fix or delete the file", path.display()))
        })
    }

    /// Replaces the file atomically. Only its owner can read it, because it may hold tokens.
    pub(crate) fn save(&self) -> Result<(), Failure> {
        let path = Self::path().ok_or_else(|| {
            Failure::Usage(format!("there is no home directory: set {CONTEXTS_FILE_VARIABLE} to a file"))
        })?;
        let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
        let write = || -> io::Result<()> {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
            writeln!(file, "{}", serde_json::to_string_pretty(self)?)?;
            file.sync_all()?;
            fs::rename(&temporary, &path)
        };
        write().map_err(|error| {
            fs::remove_file(&temporary).ok();
            Failure::Failed(format!("cannot save the contexts in {}: {error}", path.display()))
        })
    }

    /// Removes a context from this value and returns it.
    pub(crate) fn take(&mut self, name: &str) -> Result<Context, Failure> {
        let unknown = || Failure::Usage(format!("there is no context `{name}`; `kubemq context list` lists them"));
        self.contexts.remove(name).ok_or_else(unknown)
    }
}
