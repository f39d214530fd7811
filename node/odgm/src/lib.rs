//! odgm, a replicated object store for zenoh networks, for Rust programs.
//!
//! The client needs a tokio runtime. It retries unanswered requests, and runs each write at most once:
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
//!     grid.close().await?;
//!     Ok(())
//! }
//! ```
//!
//! # Tasks
//!
//! Each link leads to an example.
//!
//! | Task | See |
//! |---|---|
//! | Connect and log in | [`GridClient::connect`], [`GridClient::connect_as`] |
//! | Wait for a node that is starting | [`GridClient::connect_within`] |
//! | Set timeouts or another root | [`GridClient::open`] |
//! | Create a collection | [`GridClient::admin`] |
//! | Put, get and delete | [`Collection::put`], [`Collection::get`], [`Collection::delete`] |
//! | Write only if nothing has changed | [`Change`] |
//! | Change a JSON field or a counter | [`Collection::merge`], [`Collection::increment`] |
//! | Change several keys atomically | [`GridClient::txn`] |
//! | Read or write many keys in batches | [`GridClient`] |
//! | List and filter | [`Collection::list`], [`Lister`] |
//! | Query an index | [`Lister::index`] |
//! | Count and sum | [`Lister::totals`] |
//! | Watch changes | [`Collection::watch_from_now`], [`Collection::watch_with_values`] |
//! | Resume a watch after a restart | [`GridClient::watch_from`] |
//! | Keep a local copy | [`Cache`] |
//! | Hold a lock, or elect a leader | [`Collection::lock`] |
//! | Take work from a queue | [`Collection::claim`], [`Collection::failed`] |
//! | Handle errors | [`ClientError`] |
//!
//! # An embedded node
//!
//! With the feature `embedded`, a program can run a node in its own process. The default features include it;
//! turn them off to compile neither the command line nor the benchmarks.
//!
//! ```no_run
//! # #[cfg(feature = "embedded")]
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
//! # #[cfg(not(feature = "embedded"))]
//! # fn main() {}
//! ```

pub use odgm_shard_client::{
    Acknowledged, Cache, Change, Claim, ClientError, ClientOptions, Collection, Event, Found, GridClient,
    Listed, Lister, Lock, Moment, Number, Operator, Page, Past, Previous, Result, Resumed, RunningSync, Seen,
    SyncStatus, Totals, Watch,
};
pub use odgm_shard_protocol::object;
pub use odgm_shard_protocol::protocol::Code;
pub use odgm_transport::Session;
pub use odgm_transport::login::Login;
pub use odgm_transport::options::SessionOptions;

/// The full client API, including the types that are not re-exported here, such as those of index queries.
pub use odgm_shard_client as client;

/// A node embedded in a program.
#[cfg(feature = "embedded")]
pub mod node {
    pub use odgm_node_daemon::builder::NodeBuilder;
    pub use odgm_node_daemon::config::{
        Configuration, MirrorOptions, NodeConfig, Storage, SyncDirection, SyncOptions, SyncSide, Upgrade,
    };
    pub use odgm_node_daemon::node::{Node, Restart};
    pub use odgm_node_daemon::process::crash::end_on_panic;
    pub use odgm_shard_server::cluster::{CollectionSpec, Replication};
    pub use odgm_transport::cores::Cores;
    pub use odgm_transport::zenoh::prepare_runtime;
}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/build/rust.md")]
struct RustGuide;
