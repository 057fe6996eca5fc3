//! Starts a node together with the layers above it.

use kubemq_management::Management;
use kubemq_node::{Node, NodeResources, Options, StartError};

use crate::ports::Ports;

/// The layers above a node, which add their tasks to it before it starts.
pub(super) struct Layers<'a> {
    pub(super) ports: &'a Ports,
    pub(super) management: kubemq_management::Options,
}

impl Layers<'_> {
    /// Opens a node, adds the layers to it, and starts it. It may be called again after a failure.
    pub(super) async fn start(
        &self,
        options: Options,
        resources: NodeResources,
    ) -> Result<(Node, Management), StartError> {
        let mut node = Node::open(options, resources).await?;
        kubemq_access::port::attach(&self.ports.all(), &mut node);

        Management::start(node, self.management.clone()).await
    }
}
