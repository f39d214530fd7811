//! The state of access control and of the certificates, as `/status` and the metrics report it.

use std::sync::Mutex;
use std::time::SystemTime;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::relay::FailureCounts;
use serde_json::{Value, json};
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct AccessStatus {
    client_port: Mutex<AccessReport>,
    /// The problems with the certificate of the HTTP port.
    http_port: Mutex<Vec<String>>,
    /// Requests to read the files now.
    pub(crate) reloads: watch::Sender<()>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct AccessReport {
    /// Settings that the last reload could not apply, and reasons why clients reject the certificate.
    pub(crate) problems: Vec<String>,
    pub(crate) certificate_expires: Option<SystemTime>,
    pub(crate) failures: FailureCounts,
}

impl AccessStatus {
    /// Replaces the report, updates the metrics, and logs new problems.
    pub(crate) fn publish(&self, report: AccessReport) {
        metrics::counter!("odgm_failed_logins_total").absolute(report.failures.logins);
        metrics::counter!("odgm_failed_tls_handshakes_total").absolute(report.failures.handshakes);
        if let Some(expires) = unix_seconds(report.certificate_expires) {
            metrics::gauge!("odgm_certificate_expiry_timestamp_seconds").set(expires as f64);
        }
        let before = std::mem::replace(&mut *self.client_port.lock().unpoisoned(), report.clone()).problems;
        self.compare(&before, &report.problems);
    }

    /// Like `publish`, for the certificate of the HTTP port.
    pub(crate) fn publish_http(&self, problems: Vec<String>, certificate_expires: Option<SystemTime>) {
        if let Some(expires) = unix_seconds(certificate_expires) {
            metrics::gauge!("odgm_http_certificate_expiry_timestamp_seconds").set(expires as f64);
        }
        let before = std::mem::replace(&mut *self.http_port.lock().unpoisoned(), problems.clone());
        self.compare(&before, &problems);
    }

    fn compare(&self, before: &[String], now: &[String]) {
        let all = self.problems();
        metrics::gauge!("odgm_access_problems").set(all.len() as f64);
        for problem in now.iter().filter(|problem| !before.contains(problem)) {
            tracing::warn!(problem, "the access configuration is not fully in effect");
        }
        if all.is_empty() && !before.is_empty() {
            tracing::info!("the access configuration is fully in effect again");
        }
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        let of_clients = self.client_port.lock().unpoisoned().problems.clone();
        [of_clients, self.http_port.lock().unpoisoned().clone()].concat()
    }

    pub(crate) fn to_json(&self) -> Value {
        let report = self.client_port.lock().unpoisoned().clone();
        json!({
            "problems": self.problems(),
            "certificate_expires_unix_ms": unix_seconds(report.certificate_expires).map(|seconds| seconds * 1000),
            "failed_logins": report.failures.logins,
            "failed_tls_handshakes": report.failures.handshakes,
        })
    }
}

fn unix_seconds(time: Option<SystemTime>) -> Option<u64> {
    Some(time?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
}
