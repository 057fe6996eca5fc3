//! Publishes with confirms, one message at a time on each channel.
//!
//! RabbitMQ closes the whole channel when it rejects a message, and it returns an unroutable message without saying
//! which one that was. With a channel of its own, a message is never confused with another or failed along with it.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kubemq_connectors::{Failure, Settings};
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::types::ShortString;
use lapin::{BasicProperties, Channel, Confirmation, Connection};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{classify, properties};
use crate::chosen_by::ChosenBy;

/// Maximum number of channels, and so of messages awaiting confirmation.
const MAX_CHANNELS: usize = 256;

/// A message with its exchange and routing key.
pub(crate) struct Publication {
    pub(crate) exchange: ShortString,
    pub(crate) routing_key: ShortString,
    pub(crate) options: BasicPublishOptions,
    pub(crate) properties: BasicProperties,
    pub(crate) data: Bytes,
}

/// A publishing connection. It never reconnects: the caller creates a new one.
pub(crate) struct Publisher {
    connection: Connection,
    idle_channels: Mutex<Vec<Channel>>,
    permits: Semaphore,
    is_abandoned: AtomicBool,
}

impl Publisher {
    /// Connects.
    pub(crate) async fn connect(settings: &Settings) -> Result<Self, Failure> {
        let connection = super::connect(settings).await?;
        // Leave room for channels that are still closing.
        let channels = (usize::from(connection.configuration().channel_max()) / 2).clamp(1, MAX_CHANNELS);
        let idle_channels = Mutex::default();
        let is_abandoned = AtomicBool::new(false);
        Ok(Self { connection, idle_channels, permits: Semaphore::new(channels), is_abandoned })
    }

    /// Returns whether the connection is still usable.
    pub(crate) fn is_open(&self) -> bool {
        self.connection.status().connected() && !self.is_abandoned.load(Ordering::Relaxed)
    }

    /// Gives the connection up after a timeout, because it may be half-open. A blocked connection is kept: its silence
    /// is explained, and each new one would leave another copy of the message waiting in the server.
    pub(crate) fn abandon(&self) {
        if !self.connection.status().blocked() {
            self.is_abandoned.store(true, Ordering::Relaxed);
        }
    }

    /// Publishes a message, and returns once RabbitMQ has confirmed it.
    pub(crate) async fn publish(&self, publication: Publication, chosen_by: ChosenBy) -> Result<(), Failure> {
        let Publication { exchange, routing_key, options, properties, data } = publication;
        let frame_max = self.connection.configuration().frame_max() as usize;
        if frame_max > 0 && properties::frame_bytes(&properties) > frame_max {
            // The server would close the connection.
            return Err(Failure::permanent(format_args!(
                "the message's tags do not fit into RabbitMQ's `frame_max` of {frame_max} bytes"
            )));
        }
        let destination =
            if exchange.is_empty() { format!("queue `{routing_key}`") } else { format!("exchange `{exchange}`") };
        let _permit = self.permits.acquire().await.map_err(Failure::unavailable)?;
        // If this call is canceled, the channel is dropped and closes, and its late confirmation reaches nobody.
        let channel = self.channel().await?;
        let confirmed = match channel.basic_publish(exchange, routing_key, options, &data, properties).await {
            Ok(confirmation) => confirmation.await,
            Err(error) => Err(error),
        };
        let confirmation = confirmed.map_err(|error| {
            classify(&error, chosen_by).with_context(format_args!("no confirmation from {destination}"))
        })?;
        self.idle_channels.lock().push(channel);
        let rejected = format!("RabbitMQ rejected a message to {destination}");
        match confirmation {
            Confirmation::Ack(None) => Ok(()),
            Confirmation::Ack(Some(returned)) | Confirmation::Nack(Some(returned)) => {
                let reply = format!("{} {}", returned.reply_code, returned.reply_text);
                Err(chosen_by.failure(format_args!("{rejected}, because no queue takes its routing key: {reply}")))
            }
            Confirmation::Nack(None) => {
                Err(Failure::unavailable(format_args!("{rejected}: its queue is full or has no leader")))
            }
            Confirmation::NotRequested => Err(Failure::unavailable("RabbitMQ has not enabled publisher confirms")),
        }
    }

    /// Checks that the server responds and accepts messages.
    pub(crate) async fn probe(&self) -> Result<(), Failure> {
        let _permit = self.permits.acquire().await.map_err(Failure::unavailable)?;
        let channel = self.channel().await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(Failure::unavailable)?;
        self.idle_channels.lock().push(channel);
        Ok(())
    }

    /// Takes an idle channel, or opens one.
    async fn channel(&self) -> Result<Channel, Failure> {
        if self.connection.status().blocked() {
            return Err(Failure::unavailable("RabbitMQ blocks publishers because it is short of memory or disk space"));
        }
        let idle = self.idle_channels.lock().pop();
        if let Some(channel) = idle.filter(|channel| channel.status().connected()) {
            return Ok(channel);
        }
        let channel = self.connection.create_channel().await.map_err(Failure::unavailable)?;
        channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(Failure::unavailable)?;
        Ok(channel)
    }

    /// Disconnects.
    pub(crate) async fn close(&self) {
        super::disconnect(&self.connection, None).await;
    }
}
