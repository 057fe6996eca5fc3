//! HTTP on a Unix socket that only the user of this process can use.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kubemq_runtime::group::GroupHandle;
use kubemq_runtime::sync::Semaphore;
use kubemq_runtime::{OnFailure, Runtime};
use tokio::net::UnixListener;

use super::{Handler, Io, Request, builder, in_group};
use crate::accept::ACCEPT_BACKOFF;

/// A listening Unix socket that only the user of this process can connect to.
pub struct PrivateSocket {
    listener: UnixListener,
    owner: u32,
}

impl PrivateSocket {
    /// The max number of open connections. Further ones wait.
    pub const MAX_CONNECTIONS: usize = 16;

    /// Creates the socket. It replaces one that an earlier process has left behind.
    ///
    /// # Errors
    ///
    /// If the path cannot be created, is another kind of file, or is in use.
    pub fn bind(path: &Path) -> io::Result<Self> {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
        if is_socket && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            fs::remove_file(path)?;
        }

        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(Self { listener, owner: fs::symlink_metadata(path)?.uid() })
    }

    /// Serves for as long as the future is polled.
    #[must_use]
    pub fn serve(self, handler: Handler, runtime: Runtime) -> BoxFuture<'static, ()> {
        self.accept(Arc::new(handler), runtime).boxed()
    }

    async fn accept(self, handler: Arc<Handler>, runtime: Runtime) {
        let permits = Arc::new(Semaphore::new(Self::MAX_CONNECTIONS));

        // The semaphore is never closed.
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((stream, _)) = self.listener.accept().await else {
                runtime.clock.sleep(ACCEPT_BACKOFF).await;
                continue;
            };

            // The file's mode is not enough: it is set only after the socket listens, and Kubernetes may widen it.
            if !stream.peer_cred().is_ok_and(|peer| peer.uid() == self.owner) {
                continue;
            }

            let serve = |group| serve_connection(Box::new(stream), Arc::clone(&handler), group);
            let serving = in_group(runtime.clock.clone(), serve);
            drop(runtime.tasks.spawn("socket-connection", OnFailure::Log, serving.map(move |()| drop(permit))));
        }
    }
}

async fn serve_connection(io: Box<dyn Io>, handler: Arc<Handler>, group: GroupHandle) {
    let service = service_fn(move |request: Request| handler(request).map(Ok::<_, Infallible>));
    let builder = builder(false, group);

    let result = Box::pin(builder.serve_connection_with_upgrades(TokioIo::new(io), service)).await;
    if let Err(error) = result {
        tracing::debug!(%error, "connection closed with an error");
    }
}
