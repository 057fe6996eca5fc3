//! Echoes each request. Useful for trying out a binding and for measuring the broker's overhead.

use async_trait::async_trait;
use futures_util::FutureExt as _;

use crate::{Failure, Field, KindInfo, Request, Response, Settings, Target, TargetKind};

/// The `echo` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "echo",
        about: "Responds to each request with the request's own metadata and data.",
        tested_with: "no external system",
        example: "{}",
        ..KindInfo::DEFAULTS
    },
    operations: &[],
    connect: |settings| async move { Ok(Box::new(Echo::new(&settings)) as Box<dyn Target>) }.boxed(),
};

/// The metadata fields of a request.
const FIELDS: &[Field] = &[Field::flag("is-error", "whether to return an error instead")];

struct Echo {
    host: String,
}

impl Echo {
    fn new(settings: &Settings) -> Self {
        Self { host: settings.binding.to_string() }
    }
}

#[async_trait]
impl Target for Echo {
    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        if request.values(&[FIELDS])?.flag("is-error") {
            return Err(Failure::retryable("echoed an error, as requested"));
        }
        let mut response = Response { metadata: request.metadata, data: Some(request.data) };
        response.metadata.insert("host".into(), self.host.clone());
        Ok(response)
    }

    async fn probe(&self) -> Result<(), Failure> {
        Ok(())
    }
}
