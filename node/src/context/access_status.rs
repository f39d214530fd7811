//! The state of access control and of the certificate at the client port, as `/status` and the metrics report it.

use std::sync::Mutex;
use std::time::SystemTime;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::relay::FailureCounts;
use serde_json::{Value, json};

#[derive(Debug, Default)]
pub(crate) struct AccessStatus(Mutex<AccessReport>);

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
        metrics::gauge!("odgm_access_problems").set(report.problems.len() as f64);
        metrics::counter!("odgm_failed_logins_total").absolute(report.failures.logins);
        metrics::counter!("odgm_failed_tls_handshakes_total").absolute(report.failures.handshakes);
        if let Some(expires) = report.expires_unix_seconds() {
            metrics::gauge!("odgm_certificate_expiry_timestamp_seconds").set(expires as f64);
        }
        let before = std::mem::replace(&mut *self.0.lock().unpoisoned(), report.clone()).problems;
        for problem in report.problems.iter().filter(|problem| !before.contains(problem)) {
            tracing::warn!(problem, "the access configuration is not fully in effect");
        }
        if report.problems.is_empty() && !before.is_empty() {
            tracing::info!("the access configuration is fully in effect again");
        }
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        self.0.lock().unpoisoned().problems.clone()
    }

    pub(crate) fn to_json(&self) -> Value {
        let report = self.0.lock().unpoisoned();
        json!({
            "problems": report.problems,
            "certificate_expires_unix_ms": report.expires_unix_seconds().map(|seconds| seconds * 1000),
            "failed_logins": report.failures.logins,
            "failed_tls_handshakes": report.failures.handshakes,
        })
    }
}

impl AccessReport {
    fn expires_unix_seconds(&self) -> Option<u64> {
        Some(self.certificate_expires?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
    }
}
