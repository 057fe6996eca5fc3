//! Keeps a binding's saved values in the replicated state.

use std::sync::Arc;

use async_trait::async_trait;
use kubemq_broker::OperationError;
use kubemq_connectors::Failure;
use kubemq_connectors::saved_value::{Content, SavedValue};
use kubemq_replica::Fence;
use kubemq_replica::catalog::CatalogError;

use super::tenure::Tenure;
use crate::state::{BindingState, StateValue};

pub(super) struct ReplicatedValue {
    pub(super) state: BindingState,
    pub(super) tenure: Option<Arc<Tenure>>,
}

impl ReplicatedValue {
    async fn fence(&self) -> Result<Option<&Fence>, Failure> {
        let Some(tenure) = &self.tenure else { return Ok(None) };
        tenure.fence().await.map(Some)
    }
}

#[async_trait]
impl SavedValue for ReplicatedValue {
    async fn load(&self) -> Result<Option<Content>, Failure> {
        // From here on, the previous owner cannot change the value.
        self.fence().await?;

        match self.state.load().await {
            Ok(value) => Ok(value.map(|StateValue { body, metadata }| Content { body, metadata })),
            Err(error) => Err(Failure::unavailable(format_args!("cannot load the binding's saved state: {error}"))),
        }
    }

    async fn save(&self, Content { body, metadata }: Content) -> Result<(), Failure> {
        let fence = self.fence().await?;

        self.state.save(StateValue { body, metadata }, fence).await.map_err(|error| match error {
            CatalogError::Rejected(OperationError::CatalogFull) => Failure::unavailable(
                "cannot save the binding's state, because the space for it is used up: delete other bindings",
            ),
            error => Failure::unavailable(format_args!("cannot save the binding's state: {error}")),
        })
    }
}
