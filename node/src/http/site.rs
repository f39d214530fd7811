//! The state behind the console and the data routes, and who may use them.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odgm_shard::client::{ClientError, ClientOptions, GridClient};
use odgm_shard::protocol::Code;
use odgm_transport::keyexpr;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::error::{HttpError, Result};
use super::tls::Tls;
use super::token::{Caller, TokenFile};
use crate::access::{Access, User};
use crate::context::NodeContext;
use crate::local_session::LocalSession;

/// Maximum number of open lists, event streams and waiting requests: half of the connections.
const STREAMS: usize = 64;
/// Maximum total size of the request bodies in memory.
const BODIES_BYTES: usize = 64 << 20;
/// The values that one list or event stream holds in memory.
const STREAM_BUFFER_BYTES: usize = 4 << 20;
/// Delay of the reply to a wrong password, which limits the rate of guesses on each connection.
const FAILED_LOGIN_DELAY: Duration = Duration::from_millis(250);

/// What the HTTP port offers of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DataAccess {
    Off,
    /// Only if the port listens on localhost.
    ReadOnly,
    ReadWrite,
}

/// The settings of the HTTP port that depend on files or on how the node was started.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) data: DataAccess,
    pub(crate) token: Option<TokenFile>,
    pub(crate) tls: Option<Tls>,
}

#[derive(Debug)]
pub(super) struct Site {
    pub(super) context: Arc<NodeContext>,
    pub(super) access: watch::Receiver<Option<Access>>,
    pub(super) data: DataAccess,
    token: Option<TokenFile>,
    /// May do everything, so each request is first checked with [`Visitor`].
    pub(super) client: GridClient,
    pub(super) bodies: Arc<Semaphore>,
    streams: Arc<Semaphore>,
}

/// The sender of a request: a user, or anyone if the node has no access control.
#[derive(Debug)]
pub(super) struct Visitor(pub(super) Option<User>);

impl Site {
    pub(super) fn new(
        context: Arc<NodeContext>,
        access: watch::Receiver<Option<Access>>,
        settings: Settings,
    ) -> Result<Self, ClientError> {
        let session = Arc::new(LocalSession(context.clients.clone()));
        let client = GridClient::new(session, ClientOptions::under(&context.config.cluster.root)?);
        Ok(Site {
            context,
            access,
            data: settings.data,
            token: settings.token,
            client: client.with_buffer(STREAM_BUFFER_BYTES),
            bodies: Arc::new(Semaphore::new(BODIES_BYTES)),
            streams: Arc::new(Semaphore::new(STREAMS)),
        })
    }

    fn has_users(&self) -> bool {
        self.access.borrow().is_some()
    }

    /// Identifies the sender. With access control it needs a login, and otherwise the token, if there is one.
    pub(super) async fn admit(&self, caller: Caller, headers: &HeaderMap) -> Result<Visitor> {
        if self.has_users() {
            return self.log_in(headers).await.map(|user| Visitor(Some(user)));
        }
        match &self.token {
            Some(token) if !token.admits(caller, headers).await => Err(unauthorized(
                "the token from http.token_file is required: Authorization: Bearer TOKEN",
                "Bearer",
            )),
            _ => Ok(Visitor(None)),
        }
    }

    async fn log_in(&self, headers: &HeaderMap) -> Result<User> {
        const CHALLENGE: &str = r#"Basic realm="odgm", charset="UTF-8""#;
        let Some(login) = basic_login(headers) else {
            return Err(unauthorized("a user name and a password are required", CHALLENGE));
        };
        let (name, password) = login.split_once(':').unwrap_or((&login, ""));
        let root = &self.context.config.cluster.root;
        let user = self.access.borrow().as_ref().and_then(|access| access.log_in(root, name, password));
        if let Some(user) = user {
            return Ok(user);
        }
        metrics::counter!("odgm_http_failed_logins_total").increment(1);
        tokio::time::sleep(FAILED_LOGIN_DELAY).await;
        Err(unauthorized("wrong user name or password", CHALLENGE))
    }

    /// Reserves one of the streams until the permit is dropped.
    pub(super) fn open_stream(&self) -> Result<OwnedSemaphorePermit> {
        let message = || format!("too many lists, event streams and waits are open, the limit is {STREAMS}");
        self.streams.clone().try_acquire_owned().map_err(|_| HttpError::new(Code::Busy, message()))
    }
}

impl Visitor {
    pub(super) fn check_query(&self, key: &keyexpr) -> Result<()> {
        self.check("query", key, User::may_query)
    }

    pub(super) fn check_subscribe(&self, key: &keyexpr) -> Result<()> {
        self.check("subscribe to", key, User::may_subscribe)
    }

    fn check(&self, verb: &str, key: &keyexpr, may: fn(&User, &keyexpr) -> bool) -> Result<()> {
        let Some(user) = self.0.as_ref().filter(|user| !may(user, key)) else { return Ok(()) };
        let (name, roles) = (&user.name, user.roles.join(", "));
        let message = format!("{name} may not {verb} {key}: none of the roles ({roles}) covers all of it");
        Err(HttpError::new(Code::Forbidden, message))
    }
}

fn basic_login(headers: &HeaderMap) -> Option<String> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    String::from_utf8(decoded).ok()
}

fn unauthorized(message: &str, challenge: &'static str) -> HttpError {
    let error = HttpError::new(Code::Forbidden, message).with_status(StatusCode::UNAUTHORIZED);
    error.with_header(header::WWW_AUTHENTICATE, challenge)
}
