//! Keeps other websites from using a visitor's browser to reach the node, unless `http.origins` lists them.
//!
//! A page of another origin can send requests to any address, which `Origin` and `Sec-Fetch-Site` reveal. It can
//! also point its own host name at the node (DNS rebinding), which only `Host` reveals.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use odgm_shard_protocol::protocol::Code;

use super::cors;
use super::error::{HttpError, Result};
use super::headers::single;
use super::site::Site;
use super::traffic::MONITORED;
use crate::config::HttpSection;

/// The headers of every response that does not set them itself. The policy gives a stored page an origin of its
/// own, and no scripts.
const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", "sandbox; default-src 'none'; frame-ancestors 'none'"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
    ("vary", "Origin"),
];

pub(super) async fn guard(State(site): State<Arc<Site>>, request: Request, next: Next) -> Response {
    let options = &site.context.member.config.http;
    let origin = cors::listed_origin(options, &request);
    let mut response = match check(options, &request) {
        // Even under an unknown host name, so that the page can read why its request is refused.
        _ if origin.is_some() && cors::is_preflight(&request) => cors::preflight(),
        Ok(()) => next.run(request).await,
        Err(error) => error.into_response(),
    };
    if let Some(origin) = origin {
        cors::share(origin, response.headers_mut());
    }
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

pub(super) fn check(options: &HttpSection, request: &Request) -> Result<()> {
    let text = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or("?"));
    let (path, host) = (request.uri().path(), single(request.headers(), &header::HOST)?);
    let is_browser = text(header::USER_AGENT.as_str()).is_some_and(|agent| agent.starts_with("Mozilla/"));
    // Monitoring systems use any host name.
    let is_exempt = MONITORED.contains(&path) && !is_browser;
    if !is_exempt && !host.is_none_or(|host| is_known_host(options, host)) {
        let message = "this node is not known by the name in the Host header: add the name to http.hosts";
        return Err(HttpError::new(Code::Forbidden, message));
    }
    let is_own = |origin: &str| {
        let authority = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        authority.zip(host).is_some_and(|(authority, host)| authority.eq_ignore_ascii_case(host))
    };
    let is_foreign = match text("sec-fetch-site") {
        // The browser's own verdict also holds behind a proxy that changes `Host`.
        Some("same-origin") => false,
        None | Some("none") => !text(header::ORIGIN.as_str()).is_none_or(is_own),
        Some(_) => true,
    };
    // A browser sends `Origin` for the console's scripts, which are public.
    let is_script = path.starts_with("/console/") && path.ends_with(".js");
    let is_link = request.method() == Method::GET
        && text("sec-fetch-mode") == Some("navigate")
        && (matches!(path, "/" | "/openapi.json") || MONITORED.contains(&path));
    if is_foreign && !is_link && !is_script && cors::listed_origin(options, request).is_none() {
        let message = "requests from other websites are not allowed, unless their Origin is in http.origins";
        return Err(HttpError::new(Code::Forbidden, message));
    }
    Ok(())
}

fn is_known_host(options: &HttpSection, header: &str) -> bool {
    let Ok(authority) = header.parse::<Authority>() else { return false };
    let host = authority.host().trim_end_matches('.');
    let listened = options.listen.rsplit_once(':').map(|(host, _)| host);
    let mut names = options.hosts.iter().map(String::as_str).chain(listened).chain(["localhost"]);
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || names.any(|name| name.eq_ignore_ascii_case(host))
}
