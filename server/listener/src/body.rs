//! Reads the body of an HTTP request within its limits and the [ingest budget](crate::ingest).

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::StatusCode;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use kubemq_runtime::Clock;

use crate::ingest::Reservation;

/// The limits of a request body.
#[derive(Clone, Copy, Debug)]
pub struct BodyLimits {
    /// Its max size.
    pub max_bytes: usize,
    /// How long the client may take to send it. Time spent waiting for memory does not count.
    pub timeout: Duration,
}

/// Why a request body was not read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// It exceeds this size limit.
    #[error("the body is larger than {0} bytes")]
    TooLarge(usize),
    /// The client sent it too slowly.
    #[error("timed out reading the body")]
    TimedOut,
    /// The connection failed.
    #[error("could not read the whole body: {0}")]
    Broken(axum::Error),
}

impl BodyError {
    /// Returns the status of the response that reports it.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        match self {
            Self::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::TimedOut => StatusCode::REQUEST_TIMEOUT,
            Self::Broken(_) => StatusCode::BAD_REQUEST,
        }
    }
}

/// Reads a body, and adds its memory to the reservation.
///
/// # Errors
///
/// [`BodyError`] if it is too large or does not arrive completely.
pub async fn read(
    mut body: Body,
    limits: BodyLimits,
    reservation: &mut Reservation,
    clock: &Clock,
) -> Result<Bytes, BodyError> {
    let BodyLimits { max_bytes, timeout: mut time_left } = limits;
    let declared = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    if declared.is_some_and(|length| length > max_bytes) {
        return Err(BodyError::TooLarge(max_bytes));
    }
    let mut buffer = Vec::new();
    loop {
        let began = clock.now();
        let frame = match clock.timeout_at(began + time_left, reservation.unless_stalled(body.frame())).await {
            Ok(Some(Some(frame))) => frame.map_err(BodyError::Broken)?,
            Ok(Some(None)) => return Ok(buffer.into()),
            Ok(None) | Err(_) => return Err(BodyError::TimedOut),
        };
        time_left = time_left.saturating_sub(clock.now().since(began));
        let Ok(data) = frame.into_data() else { continue };
        if buffer.len() + data.len() > max_bytes {
            return Err(BodyError::TooLarge(max_bytes));
        }
        reservation.append(&mut buffer, &data, declared.unwrap_or(max_bytes)).await;
    }
}
