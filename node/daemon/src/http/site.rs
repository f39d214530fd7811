//! The state behind the console and the data routes, and who may use them.

use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odgm_shard_client::{ClientError, ClientOptions, GridClient, SharedBuffer, Turns};
use odgm_shard_protocol::protocol::Code;
use odgm_transport::keyexpr;
use tokio::sync::{Semaphore, watch};

use super::caller::Caller;
use super::error::{HttpError, Result};
use super::logins;
use super::reach::Probes;
use super::tls::Tls;
use super::token::TokenFile;
use crate::clients::access::{Access, User};
use crate::clients::local_session::LocalSession;
use crate::config::DataAccess;
use crate::context::NodeContext;

/// The values in one page of a list.
const LIST_BUFFER_BYTES: usize = 4 << 20;
/// Maximum number of concurrent sweeps. Further lists request one partition after another.
const SWEEPS: usize = 4;
/// The events that one stream holds in each of its queues. A stream that falls further behind replays the history.
const EVENT_BUFFER_BYTES: usize = 64 << 10;

/// The settings of the HTTP port that depend on files or on how the node was started.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Who may read and write objects.
    pub data: DataAccess,
    /// The token that remote callers must send, except to the probes.
    pub token: Option<TokenFile>,
    /// The certificate, if the port uses TLS.
    pub tls: Option<Tls>,
}

#[derive(Debug)]
pub(super) struct Site {
    pub(super) context: Arc<NodeContext>,
    pub(super) access: watch::Receiver<Option<Access>>,
    pub(super) data: DataAccess,
    token: Option<TokenFile>,
    /// May do everything, so each request is first checked with [`Visitor`].
    pub(super) client: GridClient,
    /// The same, with the buffers for event streams.
    pub(super) watcher: GridClient,
    pub(super) probes: Probes,
    pub(super) memory: Memory,
    /// The turns of lists to request a page.
    pub(super) pages: Turns,
    pub(super) sweeps: Arc<Semaphore>,
}

/// The memory for large bodies. Each kind has its own, so that none can starve another.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) requests: SharedBuffer,
    pub(super) values: SharedBuffer,
    pub(super) lists: SharedBuffer,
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
        let client = GridClient::new(session, ClientOptions::under(&context.member.config.cluster.root)?);
        let limits = context.member.config.http.limits;
        let responses = || SharedBuffer::new(limits.response_bytes.bytes());
        let requests = SharedBuffer::new(limits.body_bytes.bytes());
        Ok(Site {
            context,
            access,
            data: settings.data,
            token: settings.token,
            watcher: client.clone().with_buffer(EVENT_BUFFER_BYTES).with_shared_buffer(responses()),
            probes: Probes::new(&client),
            client: client.with_buffer(LIST_BUFFER_BYTES),
            memory: Memory { requests, values: responses(), lists: responses() },
            pages: Turns::default(),
            sweeps: Arc::new(Semaphore::new(SWEEPS)),
        })
    }

    fn has_users(&self) -> bool {
        self.access.borrow().is_some()
    }

    /// Identifies the sender. With access control it needs a login, and otherwise the token, if there is one.
    pub(super) async fn admit(&self, caller: &Caller, headers: &HeaderMap) -> Result<Visitor> {
        if self.has_users() {
            return self.log_in(caller, headers).await.map(|user| Visitor(Some(user)));
        }
        match &self.token {
            Some(token) if !token.admits(caller, headers).await => Err(unauthorized(
                "the token from http.token_file is required: Authorization: Bearer TOKEN",
                "Bearer",
            )),
            _ => Ok(Visitor(None)),
        }
    }

    async fn log_in(&self, caller: &Caller, headers: &HeaderMap) -> Result<User> {
        const CHALLENGE: &str = r#"Basic realm="odgm", charset="UTF-8""#;
        let Some(login) = basic_login(headers) else {
            if headers.contains_key(header::AUTHORIZATION) {
                logins::failed(caller, Some("")).await;
            }
            return Err(unauthorized("a user name and a password are required", CHALLENGE));
        };
        let (name, password) = login.split_once(':').unwrap_or((&login, ""));
        let root = &self.context.member.config.cluster.root;
        let user = self.access.borrow().as_ref().and_then(|access| access.log_in(root, name, password));
        if let Some(user) = user {
            return Ok(user);
        }
        // Without a colon, the text may be a password.
        logins::failed(caller, Some(if login.contains(':') { name } else { "" })).await;
        Err(unauthorized("wrong user name or password", CHALLENGE))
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

pub(super) fn basic_login(headers: &HeaderMap) -> Option<String> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    String::from_utf8(decoded).ok()
}

fn unauthorized(message: &str, challenge: &'static str) -> HttpError {
    let error = HttpError::new(Code::Forbidden, message).with_status(StatusCode::UNAUTHORIZED);
    error.with_header(header::WWW_AUTHENTICATE, challenge)
}
