//! Counts the requests of the HTTP port. Each label has a fixed set of values, whatever a caller sends.

use axum::extract::Request;
use axum::http::StatusCode;

const METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS"];
/// The routes of the probes and of monitoring systems.
pub(super) const MONITORED: [&str; 4] = ["/livez", "/readyz", "/metrics", "/status"];

pub(super) struct Labels {
    route: &'static str,
    method: &'static str,
}

impl Labels {
    pub(super) fn of(request: &Request) -> Self {
        let route = match request.uri().path() {
            path if MONITORED.contains(&path) => "monitoring",
            path if matches!(path, "/" | "/openapi.json") || path.starts_with("/console/") => "console",
            _ => "data",
        };
        let method = METHODS.into_iter().find(|name| *name == request.method().as_str());
        Labels { route, method: method.unwrap_or("other") }
    }

    pub(super) fn count(self, status: StatusCode) {
        let (Labels { route, method }, status) = (self, status.as_str().to_owned());
        metrics::counter!("odgm_http_requests_total", "route" => route, "method" => method, "status" => status)
            .increment(1);
    }
}
