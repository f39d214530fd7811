//! The arguments of `odgm kubernetes`.

use clap::{Args, Subcommand};

/// `odgm kubernetes`.
#[derive(Debug, Subcommand)]
pub enum Kubernetes {
    /// Create the Secrets for access control, unless they exist.
    Secrets {
        /// The name of the StatefulSet.
        name: String,
        /// A name for the nodes' certificate. If none is given, no certificate is issued.
        #[arg(long = "tls-name", value_name = "NAME")]
        tls_names: Vec<String>,
    },
    /// Before an upgrade or a rollback: refuse an unsafe change, and remove the nodes whose pods will be deleted.
    Prepare(Prepare),
    /// Before a pod stops: if its StatefulSet was scaled down, remove the node from the cluster.
    PreStop {
        /// The name of the pod.
        #[arg(long, env = "ODGM_NODE__NAME")]
        pod: String,
        /// Minimum number of seconds that the pod keeps serving.
        #[arg(long, default_value_t = 0)]
        delay: u64,
    },
}

/// `odgm kubernetes prepare`.
#[derive(Debug, Args)]
pub struct Prepare {
    /// The name of the StatefulSet.
    pub name: String,
    /// The number of pods after the change.
    #[arg(long)]
    pub replicas: u64,
    /// Access control is on after the change.
    #[arg(long)]
    pub access: bool,
    /// The ports of the client Service after the change, as a JSON array.
    #[arg(long, value_name = "JSON", default_value = "[]", value_parser = |text: &str| serde_json::from_str::<serde_json::Value>(text))]
    pub service_ports: serde_json::Value,
}
