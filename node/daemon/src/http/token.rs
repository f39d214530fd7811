//! The token that remote callers must present for anything beyond the liveness and readiness probes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use axum::extract::{Extension, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use sha2::{Digest, Sha256};

use super::caller::Caller;
use super::logins;

/// Minimum token length in bytes.
const SHORTEST: usize = 16;

/// A file containing a token. It is read for each request that needs it, so changing the token requires no
/// restart.
#[derive(Debug, Clone)]
pub struct TokenFile {
    path: Arc<Path>,
    trusts_localhost: bool,
}

impl TokenFile {
    /// Checks that the file contains a token.
    ///
    /// # Errors
    /// Fails if the file cannot be read or the token is shorter than 16 bytes.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        let file = TokenFile { path: path.as_ref().into(), trusts_localhost: true };
        file.read().map(|_| file)
    }

    /// Sets whether a request that began on this machine needs no token. Default `true`.
    #[must_use]
    pub fn trusting_localhost(self, trusts_localhost: bool) -> Self {
        TokenFile { trusts_localhost, ..self }
    }

    /// Reads the token without trailing whitespace.
    fn read(&self) -> io::Result<String> {
        let text = std::fs::read_to_string(&self.path)?;
        let token = text.trim_end();
        if token.len() < SHORTEST {
            let problem = format!("token has {} bytes, but at least {SHORTEST} are required", token.len());
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
        Ok(token.to_owned())
    }

    /// Returns whether a request comes from this machine or carries the token.
    pub(super) async fn admits(&self, caller: &Caller, headers: &HeaderMap) -> bool {
        let is_admitted = self.trusts_localhost && caller.is_local || self.is_shown(headers).await;
        if !is_admitted && headers.contains_key(header::AUTHORIZATION) {
            logins::failed(caller, None).await;
        }
        is_admitted
    }

    async fn is_shown(&self, headers: &HeaderMap) -> bool {
        let shown = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let Some((scheme, shown)) = shown.and_then(|value| value.split_once(' ')) else { return false };
        let file = self.clone();
        match tokio::task::spawn_blocking(move || file.read()).await {
            // Compare digests so that the timing does not reveal how much of the token is correct.
            Ok(Ok(token)) => {
                scheme.eq_ignore_ascii_case("bearer")
                    && Sha256::digest(shown.trim()) == Sha256::digest(&token)
            }
            Ok(Err(error)) => {
                tracing::warn!(file = %self.path.display(), %error, "failed to read http.token_file");
                false
            }
            Err(_) => false,
        }
    }
}

/// Admits a request if it is a probe, comes from this machine, or carries the token.
pub(super) async fn admit(
    State(token): State<TokenFile>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let is_probe = matches!(request.uri().path(), "/livez" | "/readyz")
        && !request.uri().query().is_some_and(|query| query.contains("verbose"));
    if is_probe || token.admits(&caller, request.headers()).await {
        return next.run(request).await;
    }
    let wanted = [(header::WWW_AUTHENTICATE, "Bearer")];
    (
        StatusCode::UNAUTHORIZED,
        wanted,
        "the token from http.token_file is required: Authorization: Bearer TOKEN\n",
    )
        .into_response()
}
