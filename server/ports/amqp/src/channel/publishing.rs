//! `basic.publish` and `confirm.select`.

use std::sync::Arc;

use kubemq_gateway::send::PreparedRoute;

use super::{Channel, Mode};
use crate::exception::{Code, Exception};
use crate::names::REPLY_TO;
use crate::protocol::{BasicPublish, ConfirmSelectOk};
use crate::publishing::{Freshness, Publication};
use crate::shared::{Charge, Publish};

impl Channel {
    pub(super) async fn publish(
        &mut self,
        method: &BasicPublish,
        mut message: Box<Publication>,
        charge: Charge,
        freshness: &mut Freshness,
    ) -> Result<(), Exception> {
        if method.immediate {
            return Err(Code::NotImplemented.because("immediate=true"));
        }

        if let Some(reply_to) = message.envelope.properties.reply_to.as_mut().filter(|name| **name == REPLY_TO) {
            let missing = || Code::PreconditionFailed.because("fast reply consumer does not exist");
            reply_to.clone_from(&self.reply_queue.as_ref().ok_or_else(missing)?.0);
        }

        let route = self.client.prepare(&mut message, method.mandatory, freshness).await?;
        let returned = method.mandatory.then_some(message);
        let mut publish =
            Publish { progress: Arc::clone(&self.progress), confirm: None, returned, charge: Some(charge) };

        match &mut self.mode {
            Mode::Transactional(transaction) => return transaction.add_publish(route, publish),
            Mode::Confirming(last) => {
                *last += 1;
                publish.confirm = Some(*last);
            }
            Mode::Plain => {}
        }
        self.submit(route, publish);
        Ok(())
    }

    pub(super) fn submit(&mut self, route: PreparedRoute, publish: Publish) {
        self.published += 1;
        self.connection.publisher.push(route, publish);
    }

    pub(super) fn select_confirms(&mut self, no_wait: bool) -> Result<(), Exception> {
        match self.mode {
            Mode::Transactional(_) => {
                return Err(Code::PreconditionFailed.because("cannot switch from tx to confirm mode"));
            }
            Mode::Plain => self.mode = Mode::Confirming(0),
            Mode::Confirming(_) => {}
        }

        self.respond_unless(no_wait, ConfirmSelectOk)
    }
}
