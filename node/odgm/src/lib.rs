//! odgm for Rust programs.
//!
//! A client that retries unanswered requests until the outcome is known:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! #[tokio::main]
//! async fn main() -> odgm::Result<()> {
//!     let grid = odgm::GridClient::connect("localhost:7447").await?;
//!     let users = grid.collection("default")?;
//!     users.put("alice/email", "alice@example.org").ttl(Duration::from_secs(3600)).await?;
//!     let email = users.get("alice/email").await?.expect("it was just put");
//!     println!("{}", String::from_utf8_lossy(&email.value));
//!     grid.session().close()?;
//!     Ok(())
//! }
//! ```
//!
//! A node embedded in the program:
//!
//! ```no_run
//! # #[cfg(feature = "node")]
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     use odgm::node::{Node, NodeConfig};
//!
//!     Node::builder(NodeConfig::default()).run(async |_node| {
//!         // The node is ready. Other processes reach it at the same endpoint.
//!         let grid = odgm::GridClient::connect("localhost:7447").await?;
//!         grid.collection("default")?.put("greeting", "hello").await?;
//!         Ok(grid.session().close()?)
//!     })?;
//!     Ok(())
//! }
//! # #[cfg(not(feature = "node"))]
//! # fn main() {}
//! ```

pub use odgm_shard_client::{
    Acknowledged, Cache, Change, Claim, ClientError, ClientOptions, Collection, Event, Found, GridClient,
    Listed, Lister, Lock, Number, Operator, Page, Result, Resumed, Seen, Totals, Watch,
};
pub use odgm_shard_protocol::object;
pub use odgm_shard_protocol::protocol::Code;
pub use odgm_transport::Session;
pub use odgm_transport::login::Login;

/// The full client API, including what the simple API omits: partitions, transactions, indexes, and watches
/// that resume automatically.
pub use odgm_shard_client as client;

/// A node embedded in a program.
#[cfg(feature = "node")]
pub mod node {
    pub use odgm_node_daemon::builder::NodeBuilder;
    pub use odgm_node_daemon::config::{Configuration, NodeConfig, Storage, Upgrade};
    pub use odgm_node_daemon::node::Node;
    pub use odgm_node_daemon::process::crash::end_on_panic;
    pub use odgm_shard_server::cluster::{CollectionSpec, Replication};
    pub use odgm_transport::cores::Cores;
    pub use odgm_transport::zenoh::prepare_runtime;
}
