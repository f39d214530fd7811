//! `odgm kubernetes`: the steps that the Helm chart runs inside the cluster. They act on what is running, so they work the
//! same whether Helm, Argo CD or `kubectl apply` made the change.

mod api;
mod prepare;
mod scale_down;
mod secrets;

use std::time::Duration;

use self::api::Api;
use super::arguments::{Common, Kubernetes};
use crate::output::Failure;

pub(super) async fn run(common: &Common, command: Kubernetes) -> Result<(), Failure> {
    let done = match command {
        Kubernetes::Secrets { name, tls_names } => {
            async { secrets::ensure(&Api::in_pod()?, &name, &tls_names).await }.await
        }
        Kubernetes::Prepare(change) => prepare::run(common, &change).await,
        Kubernetes::PreStop { pod, delay } => {
            tokio::time::sleep(Duration::from_secs(delay)).await;
            scale_down::before_stop(common, &pod).await
        }
    };
    done.map_err(|error| Failure::Refused(format!("{error:#}")))
}
