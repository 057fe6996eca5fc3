//! Calls in both directions over one socket. Calls start in the order in which they were made, and run concurrently.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, BytesMut};
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kubemq_runtime::FixedHashMap;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::{Notify, oneshot};

use super::wire::{Body, Frame, Reply};
use crate::Failure;

/// The link fails if the other process reads nothing for this long. Together with the callers' limits on calls in flight,
/// this bounds the send buffer.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// How often the other process is pinged, and how long each reply may take.
const PING_INTERVAL: Duration = Duration::from_secs(5);

/// The other process hangs if it misses this many pings in a row.
const MAX_MISSED_PINGS: u32 = 6;

/// The free space that each read gets.
const READ_BYTES: usize = 64 << 10;

/// The size of the length in front of each frame.
const LENGTH_BYTES: usize = size_of::<u64>();

/// The work on a call from the other process; `None` if the call is done and has no reply.
pub(super) type Handling = Option<BoxFuture<'static, Reply>>;

/// One end of the socket.
#[derive(Default)]
pub(super) struct Link {
    state: Mutex<State>,
    has_output: Notify,
}

#[derive(Default)]
struct State {
    output: BytesMut,
    next_id: u64,
    callers: FixedHashMap<u64, oneshot::Sender<Result<Reply, Failure>>>,
    /// Why the link has closed.
    failure: Option<Failure>,
}

/// Cancels a call if it is dropped before the reply has arrived.
struct CallGuard<'a> {
    link: &'a Link,
    id: u64,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.link.state.lock();
        if state.callers.remove(&self.id).is_some() {
            self.link.send(&mut state, self.id, Body::Cancel(()));
        }
    }
}

impl Link {
    /// Calls the other process. Dropping the future cancels the call there.
    pub(super) async fn call(&self, call: Body) -> Result<Reply, Failure> {
        let (caller, reply) = oneshot::channel();
        let _guard = {
            let mut state = self.state.lock();
            if let Some(failure) = &state.failure {
                return Err(failure.clone());
            }
            state.next_id += 1;
            let id = state.next_id;
            state.callers.insert(id, caller);
            self.send(&mut state, id, call);
            CallGuard { link: self, id }
        };
        reply.await.unwrap_or_else(|_| Err(Failure::unavailable("the link to the driver's process has closed")))
    }

    /// Makes a call that has no reply.
    pub(super) fn notify(&self, call: Body) {
        let mut state = self.state.lock();
        if state.failure.is_none() {
            state.next_id += 1;
            let id = state.next_id;
            self.send(&mut state, id, call);
        }
    }

    /// Returns once the other process has stopped responding.
    pub(super) async fn unresponsive(&self) {
        // Counting pings, rather than measuring time, does not blame the other process for a pause of this one.
        let mut missed = 0;
        while missed < MAX_MISSED_PINGS {
            if tokio::time::timeout(PING_INTERVAL, self.call(Body::Ping(()))).await.is_ok() {
                missed = 0;
                tokio::time::sleep(PING_INTERVAL).await;
            } else {
                missed += 1;
            }
        }
    }

    /// Fails all current and future calls.
    pub(super) fn close(&self, failure: &Failure) {
        let mut state = self.state.lock();
        state.failure = Some(failure.clone());
        state.output = BytesMut::new();
        for (_, caller) in state.callers.drain() {
            caller.send(Err(failure.clone())).ok();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().failure.is_some()
    }

    /// Sends our calls and handles those of the other process, until the socket closes or fails.
    pub(super) async fn run(&self, mut socket: UnixStream, handle: impl Fn(Body) -> Handling) -> io::Result<()> {
        let (reader, writer) = socket.split();
        tokio::select! {
            biased;
            result = self.receive(reader, handle) => result,
            result = self.flush(writer) => result,
        }
    }

    fn send(&self, state: &mut State, id: u64, body: Body) {
        if state.output.is_empty() {
            self.has_output.notify_one();
        }
        let frame = Frame { id, body: Some(body) };
        let length = frame.encoded_len();
        state.output.reserve(LENGTH_BYTES + length);
        state.output.put_u64(length as u64);
        // This fails only without capacity.
        frame.encode(&mut state.output).ok();
    }

    async fn flush(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            self.has_output.notified().await;
            let output = self.state.lock().output.split();
            tokio::time::timeout(WRITE_TIMEOUT, writer.write_all(&output)).await??;
        }
    }

    async fn receive(&self, mut reader: impl AsyncRead + Unpin, handle: impl Fn(Body) -> Handling) -> io::Result<()> {
        let mut input = BytesMut::new();
        let mut handlers = FuturesUnordered::new();
        let mut aborts = FixedHashMap::<u64, AbortHandle>::default();
        loop {
            while let Some(Frame { id, body }) = take_frame(&mut input)? {
                match body.ok_or(io::ErrorKind::InvalidData)? {
                    Body::Reply(reply) => {
                        let caller = self.state.lock().callers.remove(&id);
                        caller.map(|caller| caller.send(Ok(reply)));
                    }
                    Body::Cancel(()) => aborts.remove(&id).iter().for_each(AbortHandle::abort),
                    call => {
                        let Some(handler) = handle(call) else { continue };
                        let (handler, abort) = abortable(handler);
                        aborts.insert(id, abort);
                        handlers.push(handler.map(move |reply| (id, reply)));
                    }
                }
            }
            if input.capacity() - input.len() < READ_BYTES / 4 {
                input.reserve(READ_BYTES);
            }
            tokio::select! {
                biased;
                Some((id, reply)) = handlers.next() => {
                    if let Ok(reply) = reply {
                        aborts.remove(&id);
                        self.send(&mut self.state.lock(), id, Body::Reply(reply));
                    }
                }
                count = reader.read_buf(&mut input) => {
                    if count? == 0 {
                        return Ok(());
                    }
                }
            }
        }
    }
}

/// Removes the first frame from the buffer, if all of it is there.
fn take_frame(input: &mut BytesMut) -> io::Result<Option<Frame>> {
    let Some(length) = input.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = usize::try_from(u64::from_be_bytes(*length)).map_err(io::Error::other)?;
    if input.len() - LENGTH_BYTES < length {
        return Ok(None);
    }
    input.advance(LENGTH_BYTES);
    Ok(Some(Frame::decode(input.split_to(length).freeze())?))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::future::{join_all, pending};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::isolation::wire;
    use crate::{Item, Response};

    /// Returns a link whose calls `handle` serves.
    fn connected(handle: impl Fn(Body) -> BoxFuture<'static, Reply> + Send + 'static) -> Arc<Link> {
        let (near, far) = UnixStream::pair().unwrap();
        let link = Arc::new(Link::default());
        tokio::spawn(async move { Link::default().run(far, move |call| Some(handle(call))).await });
        let running = Arc::clone(&link);
        tokio::spawn(async move { running.run(near, |_| None).await });
        link
    }

    #[tokio::test]
    async fn calls_start_in_order_and_get_their_own_replies() {
        let started = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&started);
        let link = connected(move |call| {
            let (Body::Push(item), started) = (call, Arc::clone(&recorded)) else { panic!("wrong call") };
            async move {
                let data = Item::from(item).data;
                started.lock().push(data.len());
                tokio::time::sleep(Duration::from_millis(data.len() as u64 % 7)).await;
                Reply::from(Ok(Response::with_data(data)))
            }
            .boxed()
        });
        // Some frames are larger than a read, and than the socket's buffer.
        let sizes: Vec<usize> = (0..25).map(|index| index * index * 1_001).collect();
        let deliver =
            |size: &usize| Body::Push(wire::Item::new(1, Item { data: vec![7; *size].into(), ..Item::default() }));
        let replies = join_all(sizes.iter().map(|size| link.call(deliver(size)))).await;
        let echoed = replies.into_iter().map(|reply| reply.unwrap().into_single().unwrap().data.unwrap().len());
        assert_eq!(echoed.collect::<Vec<_>>(), sizes);
        assert_eq!(*started.lock(), sizes);
    }

    #[tokio::test]
    async fn dropped_call_is_canceled_in_the_other_process() {
        let started = CancellationToken::new();
        let dropped = CancellationToken::new();
        let tokens = (started.clone(), dropped.clone());
        let link = connected(move |_| {
            let guard = tokens.1.clone().drop_guard();
            tokens.0.cancel();
            pending().inspect(move |_| drop(guard)).boxed()
        });
        assert!(started.run_until_cancelled(link.call(Body::Probe(()))).await.is_none());
        tokio::time::timeout(Duration::from_secs(30), dropped.cancelled()).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_process_that_misses_its_pings_is_unresponsive() {
        let hour = Duration::from_secs(3600);
        let responsive = connected(|_| async { Reply::default() }.boxed());
        assert!(tokio::time::timeout(hour, responsive.unresponsive()).await.is_err());
        let hung = connected(|_| pending().boxed());
        assert!(tokio::time::timeout(hour, hung.unresponsive()).await.is_ok());
    }

    #[tokio::test]
    async fn closing_fails_current_and_later_calls() {
        let link = connected(|_| pending().boxed());
        let failure = Failure::unavailable("crashed");
        let (current, ()) = tokio::join!(biased; link.call(Body::Probe(())), async { link.close(&failure) });
        assert_eq!(current.unwrap_err(), failure);
        assert_eq!(link.call(Body::Probe(())).await.unwrap_err(), failure);
    }
}
