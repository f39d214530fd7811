//! The port that clients connect to. Its session is opened anew when somebody changes who may do what there, a password, or
//! a certificate: zenoh reads them only when a session opens. Clients lose their connections then, and log in again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use odgm_transport::Session;
use odgm_transport::endpoint;
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;
use sha2::{Digest, Sha256};

use crate::access::{Access, Dictionary};
use crate::config::NodeConfig;
use crate::replaceable_session::ReplaceableSession;

/// How often the configuration and the files are looked at.
const LOOK: Duration = Duration::from_secs(3);
/// How long the port may be taken after the session before it was closed.
const PORT_TAKEN: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(50);

/// Reads the configuration anew.
pub(crate) type LoadConfig = Arc<dyn Fn() -> anyhow::Result<NodeConfig> + Send + Sync>;

/// Opens the clients' session, again and again.
#[derive(Debug)]
pub(crate) struct ClientPort {
    config: NodeConfig,
    nodes: Arc<ZenohSession>,
    /// How many may be connected.
    most: usize,
    session: Arc<ReplaceableSession>,
    opened: tokio::sync::Mutex<Opened>,
}

/// What the session was opened with.
#[derive(Debug)]
struct Opened {
    keys: Keys,
    _users: Option<Dictionary>,
}

/// What may change while the node runs.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Keys {
    access: Option<Access>,
    /// Digests of the files with certificates and keys.
    certificates: Vec<Option<[u8; 32]>>,
}

impl Keys {
    fn read(access: Option<Access>, config: &NodeConfig) -> anyhow::Result<Self> {
        let digest = |path: &String| std::fs::read(path).ok().map(|bytes| Sha256::digest(bytes).into());
        let certificates = config.client_session().certificate_files()?.iter().map(digest).collect();
        Ok(Keys { access, certificates })
    }
}

impl ClientPort {
    /// Opens the port; `nodes` is the session between the nodes, `most` how many may connect.
    pub(crate) async fn open(
        config: &NodeConfig,
        access: Option<Access>,
        nodes: Arc<ZenohSession>,
        most: usize,
    ) -> anyhow::Result<Self> {
        let keys = Keys::read(access, config)?;
        let (options, users) = session_options(config, &keys, &nodes, most)?;
        let session = open_session(&options, &keys, &nodes).await.context("opening the clients' session")?;
        Ok(ClientPort {
            config: config.clone(),
            nodes,
            most,
            session: ReplaceableSession::new(session),
            opened: tokio::sync::Mutex::new(Opened { keys, _users: users }),
        })
    }

    pub(crate) fn session(&self) -> Arc<ReplaceableSession> {
        self.session.clone()
    }

    /// Opens the session anew whenever the access control that `load` gives, or one of the files, has changed. Completes
    /// only when no session can be opened any more.
    ///
    /// What is seen must be the same twice, since files may be read while they are being written. What can't be used is said
    /// once, and changes nothing.
    pub(crate) async fn follow(&self, load: LoadConfig) -> anyhow::Error {
        let (mut before, mut said) = (Ok(None), String::new());
        loop {
            tokio::time::sleep(LOOK).await;
            let seen = self.look(load.clone()).await.map_err(|error| format!("{error:#}"));
            if seen != before {
                before = seen;
                continue;
            }
            let wrong = match seen {
                Ok(None) => String::new(),
                Ok(Some(keys)) => match self.check(&keys).await {
                    Ok(()) => match self.replace(keys).await {
                        Ok(()) => String::new(),
                        Err(error) => return error,
                    },
                    Err(error) => format!("{error:#}"),
                },
                Err(wrong) => wrong,
            };
            if !wrong.is_empty() && wrong != said {
                tracing::warn!(reason = wrong, "the client port stays as it is");
            }
            said = wrong;
        }
    }

    /// What has changed.
    async fn look(&self, load: LoadConfig) -> anyhow::Result<Option<Keys>> {
        let (config, opened) = (self.config.clone(), self.opened.lock().await.keys.clone());
        let look = move || {
            let access = match (&opened.access, load()?.access) {
                (Some(access), Some(options)) => Some(access.changed(options)?),
                (None, None) => None,
                _ => anyhow::bail!("to turn it on or off, stop all nodes and start them again"),
            };
            let keys = Keys::read(access, &config)?;
            Ok((keys != opened).then_some(keys))
        };
        tokio::task::spawn_blocking(look).await?
    }

    /// Tries a session on another port, so that clients lose none for a certificate that can't be used.
    async fn check(&self, keys: &Keys) -> anyhow::Result<()> {
        let (mut options, _users) = session_options(&self.config, keys, &self.nodes, 1)?;
        options.listen = options.listen.iter().filter_map(|own| endpoint::on_free_port(own)).collect();
        options.connect.clear();
        options.config.remove("id");
        let session = ZenohSession::open(&options, "trial").await?;
        tokio::task::spawn_blocking(move || session.close()).await??;
        Ok(())
    }

    async fn replace(&self, keys: Keys) -> anyhow::Result<()> {
        let mut opened = self.opened.lock().await;
        let (options, users) = session_options(&self.config, &keys, &self.nodes, self.most)?;
        let session = self.session.clone();
        if !tokio::task::spawn_blocking(move || session.pause()).await? {
            // The node stops, or has left the clients' network.
            return Ok(());
        }
        tracing::info!("users, roles or certificates have changed: clients connect again");
        let begun = Instant::now();
        let next = loop {
            match open_session(&options, &keys, &self.nodes).await {
                Ok(next) => break next,
                Err(error) if begun.elapsed() > PORT_TAKEN => {
                    return Err(anyhow::Error::new(error).context("opening the clients' session again"));
                }
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        };
        let session = self.session.clone();
        tokio::task::spawn_blocking(move || session.resume(next)).await??;
        *opened = Opened { keys, _users: users };
        Ok(())
    }
}

/// The list of users must exist for as long as the session.
fn session_options(
    config: &NodeConfig,
    keys: &Keys,
    nodes: &ZenohSession,
    most: usize,
) -> anyhow::Result<(SessionOptions, Option<Dictionary>)> {
    let mut options = SessionOptions { sessions: most, ..config.client_session() };
    options.config.entry("id").or_insert_with(|| nodes.follower_id().into());
    let users = keys.access.as_ref().map(|access| access.guard(&mut options, config)).transpose()?;
    Ok((options, users))
}

async fn open_session(
    options: &SessionOptions,
    keys: &Keys,
    nodes: &ZenohSession,
) -> odgm_transport::Result<Arc<ZenohSession>> {
    let session = ZenohSession::open(options, "client").await?;
    tracing::info!(endpoints = session.locators().join(" "), "listening for clients");
    match keys.access {
        Some(_) => nodes.lead_both(&session, None),
        None => nodes.lead(&session),
    }
    Ok(session)
}
