//! Lets the pages of `http.origins` send requests and read the responses (the CORS protocol of the Fetch standard).
//!
//! Credentials are not allowed, so a page cannot read with a login that the browser has stored for the node. It sends
//! its own `Authorization`.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::config::HttpSection;

const PREFLIGHT: [(&str, &str); 4] = [
    ("access-control-allow-methods", "GET, HEAD, PUT, POST, DELETE"),
    (
        "access-control-allow-headers",
        "Accept, Authorization, Cache-Control, Content-Type, Idempotency-Key, If-Match, If-None-Match, \
         Last-Event-ID, Odgm-Attachment",
    ),
    ("access-control-allow-private-network", "true"),
    // A stored answer grants nothing, because every request is checked again.
    ("access-control-max-age", "7200"),
];
const EXPOSED: &str = "Allow, ETag, Odgm-Attachment, Odgm-Created-Revision, Odgm-Encoding, Odgm-Expires-Unix-Ms, \
                       Odgm-Revision, Odgm-Ros-Other-Types, Odgm-Ros-Type, Odgm-Size, Odgm-Ttl-Ms, Odgm-Version, \
                       Retry-After, WWW-Authenticate";

/// Returns the origin of a request, if it is listed.
pub(super) fn listed_origin(options: &HttpSection, request: &Request) -> Option<HeaderValue> {
    let origin = request.headers().get(header::ORIGIN)?;
    let is_listed = options.origins.iter().any(|it| it.as_bytes().eq_ignore_ascii_case(origin.as_bytes()));
    is_listed.then(|| origin.clone())
}

pub(super) fn is_preflight(request: &Request) -> bool {
    request.method() == Method::OPTIONS
        && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Answers a preflight. It needs no login, because a browser sends none.
pub(super) fn preflight() -> Response {
    (StatusCode::NO_CONTENT, PREFLIGHT).into_response()
}

/// Lets the pages of `origin` read a response.
pub(super) fn share(origin: HeaderValue, headers: &mut HeaderMap) {
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED));
}
