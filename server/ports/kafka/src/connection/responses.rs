//! Writes a connection's responses in the order of its requests.

use std::collections::VecDeque;
use std::future::pending;
use std::io::{self, IoSlice};

use bytes::{Buf as _, Bytes};
use futures_util::FutureExt as _;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_runtime::Clock;
use kubemq_runtime::sync::{OwnedSemaphorePermit, mpsc};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use super::end::End;
use crate::handlers::Response;
use crate::handlers::produce::Producing;
use crate::shared::{CONTENDED_WRITE_TIMEOUT, WRITE_TIMEOUT};

/// The max number of pieces in one write.
const MAX_WRITE_PIECES: usize = 128;

/// A request that is in flight.
pub(super) struct InFlight {
    pub(super) outcome: Outcome,
    /// Its share of the connection's limit, which is released when the response has been written.
    pub(super) permit: OwnedSemaphorePermit,
}

/// What a request has led to.
pub(super) enum Outcome {
    Ready(Response),
    Producing(Producing),
}

/// Writes responses until `requests` is closed and empty. Those that are ready together share a write.
pub(super) async fn write_all(
    output: impl AsyncWrite + Unpin,
    mut requests: mpsc::Receiver<InFlight>,
    clock: &Clock,
) -> Result<(), End> {
    let mut output = Output { output, clock, pieces: VecDeque::new(), held: Vec::new() };
    while let Some(InFlight { outcome, permit }) = output.flush_while_waiting(requests.recv()).await? {
        let response = match outcome {
            Outcome::Ready(response) => Some(response),
            Outcome::Producing(producing) => match output.flush_while_waiting(producing.finish()).await? {
                Ok(response) => response,
                Err(failure) => return output.flush().await.and(Err(End::Unacknowledged(failure))),
            },
        };
        if let Some(mut response) = response {
            let length: usize = response.pieces.iter().map(Bytes::len).sum();
            output.pieces.push_back(Bytes::copy_from_slice(&(length as u32).to_be_bytes()));
            output.pieces.extend(response.pieces.drain(..).filter(|piece| !piece.is_empty()));
            output.held.push((response, permit));
        }
    }
    output.flush().await?;
    clock.timeout(WRITE_TIMEOUT, output.output.shutdown()).await.ok();
    Ok(())
}

struct Output<'a, W> {
    output: W,
    clock: &'a Clock,
    pieces: VecDeque<Bytes>,
    /// The memory reservations and permits of the responses in `pieces`.
    held: Vec<(Response, OwnedSemaphorePermit)>,
}

impl<W: AsyncWrite + Unpin> Output<'_, W> {
    /// Awaits `next`. Unless it is ready, the collected responses are written first.
    async fn flush_while_waiting<T>(&mut self, next: impl Future<Output = T>) -> Result<T, End> {
        let mut next = std::pin::pin!(next);
        if let Some(ready) = next.as_mut().now_or_never() {
            return Ok(ready);
        }
        self.flush().await?;
        Ok(next.await)
    }

    async fn flush(&mut self) -> Result<(), End> {
        if self.pieces.is_empty() {
            return Ok(());
        }

        let memory = self.held.iter().map(|(response, _)| &response.memory).find(|memory| !memory.is_empty());
        while !self.pieces.is_empty() {
            let slices: Vec<_> = self.pieces.iter().take(MAX_WRITE_PIECES).map(|piece| IoSlice::new(piece)).collect();
            let mut written = unless_stalled(self.clock, memory, self.output.write_vectored(&slices)).await?;
            if written == 0 {
                return Err(End::Closed);
            }
            while let Some(piece) = self.pieces.pop_front_if(|piece| piece.len() <= written) {
                written -= piece.len();
            }
            if let Some(piece) = self.pieces.front_mut() {
                piece.advance(written);
            }
        }

        unless_stalled(self.clock, memory, self.output.flush()).await?;
        self.held.clear();
        Ok(())
    }
}

/// Awaits one write. Only closing the connection frees the `memory` of a response that is partly sent. The client loses
/// nothing by that, because it fetches the same records again.
async fn unless_stalled<T>(
    clock: &Clock,
    memory: Option<&MemoryReservation>,
    write: impl Future<Output = io::Result<T>>,
) -> Result<T, End> {
    let blocks_others = async {
        let Some(memory) = memory else { return pending::<()>().await };
        clock.sleep(CONTENDED_WRITE_TIMEOUT).await;
        memory.blocks_others().await;
    };

    tokio::select! {
        biased;
        written = clock.timeout(WRITE_TIMEOUT, write) => written.map_err(|_| End::NotReading)?.map_err(End::from),
        () = blocks_others => Err(End::BlocksOthers),
    }
}
