//! Runs a node inside another program.

use anyhow::Context;

use crate::config::{Configuration, NodeConfig};
use crate::node::Node;
use crate::process::crash;

/// Sets up the process for a node, and runs the node. Created by [`Node::builder`].
///
/// ```no_run
/// use odgm_node_daemon::config::NodeConfig;
/// use odgm_node_daemon::node::Node;
///
/// fn main() -> anyhow::Result<()> {
///     Node::builder(NodeConfig::default()).run(async |node| {
///         println!("{}", node.status());
///         Ok(())
///     })
/// }
/// ```
#[derive(Debug)]
#[must_use = "nothing starts until `run` is called"]
pub struct NodeBuilder {
    config: Configuration,
    exit_on_panic: bool,
}

impl Node {
    /// Returns a builder that runs a node inside this program. A program that has its own tokio runtime, or
    /// runs several nodes, calls [`Node::start`] instead.
    pub fn builder(config: NodeConfig) -> NodeBuilder {
        Node::builder_with(config.into())
    }

    /// Like [`Node::builder`], but accepts all settings.
    pub fn builder_with(config: Configuration) -> NodeBuilder {
        NodeBuilder { config, exit_on_panic: true }
    }
}

impl NodeBuilder {
    /// Sets whether a panic in any thread exits the process, as [`crash::end_on_panic`] describes. Default
    /// `true`: after a panic, a node may appear alive but serve no requests.
    pub fn exit_on_panic(self, exit_on_panic: bool) -> Self {
        NodeBuilder { exit_on_panic, ..self }
    }

    /// Starts a tokio runtime and the node, waits until the node is ready, runs `program`, and stops the node.
    ///
    /// Call this first in `main`. Unless `ZENOH_RUNTIME` and `RUST_MIN_STACK` are set, it executes the process
    /// again with them, which is the only way to give zenoh the threads that a node needs.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, if the node does not start, if the node fails, which cancels
    /// `program`, or if `program` fails. Start the process again after a failure of the node: a node that has to
    /// rebuild its copy of the cluster records does so at its next start.
    pub fn run<T>(self, program: impl AsyncFnOnce(&Node) -> anyhow::Result<T>) -> anyhow::Result<T> {
        anyhow::ensure!(
            tokio::runtime::Handle::try_current().is_err(),
            "NodeBuilder::run starts its own runtime; inside a runtime, call Node::start"
        );
        self.config.validate()?;
        if let Err(error) = odgm_transport::zenoh::prepare_runtime() {
            tracing::warn!(%error, "zenoh runs with its default threads");
        }
        if self.exit_on_panic {
            crash::end_on_panic();
        }
        let runtime = tokio::runtime::Runtime::new().context("failed to start the runtime")?;
        runtime.block_on(Box::pin(async {
            let node = Node::start_with(self.config).await?;
            let running = async {
                node.ready().await?;
                program(&node).await
            };
            let result = tokio::select! {
                result = running => result,
                failure = node.failed() => Err(failure.into()),
            };
            node.stop().await;
            result
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_configuration_starts_nothing() {
        let mut config = NodeConfig::default();
        config.cluster.expected_nodes = 0;
        let error = Node::builder(config).run(async |_| Ok(())).unwrap_err();
        assert!(error.to_string().contains("cluster.expected_nodes"), "{error}");
    }
}
