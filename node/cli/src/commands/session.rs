//! The session of a command.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

pub(super) use odgm_node_mirror::driver::close;
use odgm_shard_client::{ClientOptions, GridClient};
use odgm_transport::KeyExpr;
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;
use odgm_transport::session::LivenessHandler;

use super::arguments::Common;
use super::health;
use crate::output::{Failure, Format, say};

/// Timeout of the probe connection that diagnoses why no session could be opened.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Delay after which a command tells the user what it is waiting for.
const SILENCE: Duration = Duration::from_secs(1);

/// Waits for a session, and reports early if nothing is listening. A script may have only just started the
/// node.
async fn opened(
    common: &Common,
    options: &SessionOptions,
    client: ClientOptions,
) -> odgm_transport::Result<GridClient> {
    // zenoh has its own timeout for hung connections.
    let opening = tokio::time::timeout(common.timeout + SILENCE, GridClient::open(options, client));
    let mut opening = std::pin::pin!(opening);
    let opened = match tokio::time::timeout(SILENCE, &mut opening).await {
        Ok(opened) => opened,
        Err(_) => {
            if common.output == Format::Text && listens(&common.connect).await == Some(false) {
                let (at, limit) = (common.connect.join(", "), common.timeout);
                say(&format!(
                    "no node is listening at {at}; retrying for {limit:?}. `odgm start` starts a node"
                ));
            }
            opening.await
        }
    };
    opened.unwrap_or(Err(odgm_transport::Error::Timeout(common.timeout)))
}

/// Whether anything, zenoh or not, listens on one of the endpoints. Returns `None` for datagram endpoints,
/// which can't be probed reliably.
async fn listens(endpoints: &[String]) -> Option<bool> {
    if endpoints.iter().any(|endpoint| endpoint.starts_with("quic/") || endpoint.starts_with("udp/")) {
        return None;
    }
    for endpoint in endpoints {
        let address = endpoint.split_once('/').map_or(endpoint.as_str(), |(_, address)| address);
        let address = address.split(['?', '#']).next().unwrap_or_default();
        if let Ok(Ok(_)) = tokio::time::timeout(PROBE_TIMEOUT, tokio::net::TcpStream::connect(address)).await
        {
            return Some(true);
        }
    }
    Some(false)
}

/// Returns the credentials given by the arguments.
pub(super) fn login(common: &Common) -> Result<Login, Failure> {
    let usage = |missing: &str| Err(Failure::Usage(missing.to_owned()));
    let user = match (&common.user, &common.password_file) {
        (None, None) => None,
        (Some(user), Some(file)) => {
            let password = std::fs::read_to_string(file)
                .map_err(|error| Failure::Usage(format!("--password-file {}: {error}", file.display())))?;
            Some((user.clone(), password.trim_end_matches(['\r', '\n']).to_owned()))
        }
        (Some(_), None) => return usage("--user requires --password-file or ODGM_PASSWORD_FILE"),
        (None, Some(_)) => return usage("--password-file requires --user or ODGM_USER"),
    };
    let certificate = match (&common.cert, &common.private_key) {
        (None, None) => None,
        (Some(certificate), Some(key)) => Some((certificate.clone(), key.clone())),
        _ => return usage("--cert and --key (or ODGM_CERT and ODGM_KEY) must be given together"),
    };
    Ok(Login { user, authorities: common.cacert.clone(), certificate })
}

/// Connects to the first endpoint that responds.
pub(super) async fn open(common: &Common) -> Result<GridClient, Failure> {
    open_with(common, SessionOptions::client(common.connect.clone())).await
}

/// Like [`open`], but also connects to a node that turns its clients away.
pub(super) async fn observe(common: &Common) -> Result<GridClient, Failure> {
    open_with(common, SessionOptions::client(common.connect.clone()).observing()).await
}

async fn open_with(common: &Common, options: SessionOptions) -> Result<GridClient, Failure> {
    let options = SessionOptions { connect_timeout: Some(common.timeout), ..options.login(&login(common)?) };
    let client = ClientOptions { deadline: common.timeout, ..ClientOptions::under(&common.root)? };
    options.validate().map_err(|error| Failure::Usage(error.to_string()))?;
    match opened(common, &options, client).await {
        Ok(client) => Ok(client),
        Err(odgm_transport::Error::Credentials(problem)) => Err(Failure::Usage(problem)),
        Err(odgm_transport::Error::Rejected(cause)) => {
            let flags = [
                ("CA certificate", " (--cacert)"),
                ("client certificate", " (--cert and --key)"),
                ("requires a login", " (--user and --password-file, or --cert and --key)"),
            ];
            let hint = flags.iter().find(|(about, _)| cause.contains(about)).map_or("", |(_, flags)| flags);
            Err(Failure::Refused(format!("{cause}{hint}")))
        }
        Err(odgm_transport::Error::Session(said)) if listens(&common.connect).await == Some(true) => {
            let said = format!(
                "{said} The port is open but accepts no session: it may belong to another program or \
                 protocol, or to a node that has reached its session limit or lacks a majority"
            );
            Err(Failure::Unreachable(odgm_transport::Error::Session(said)))
        }
        Err(error) => Err(Failure::Unreachable(error)),
    }
}

/// Connects, runs a command that sends many requests, and closes the session. SIGINT and SIGTERM cancel
/// the command, so that it removes its temporary files.
pub(super) async fn run<T>(
    common: &Common,
    command: impl AsyncFnOnce(&GridClient) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let client = open(common).await?;
    let done = tokio::select! {
        done = command(&client) => done,
        () = interrupted() => Err(Failure::Refused("interrupted".into())),
        never = report_wrong_root(&client, common) => match never {},
    };
    let done = health::explain(&client, done).await.map_err(Failure::without_rid);
    close(client).await;
    done
}

/// Runs concurrently with a command. If the command is slow, warns when all visible nodes have a
/// different root or when shards have no majority. The command continues, because the missing nodes may
/// be starting.
pub(super) async fn report_wrong_root(client: &GridClient, common: &Common) -> Infallible {
    if common.output == Format::Text {
        tokio::time::sleep(SILENCE).await;
        let roots = roots(client).await.unwrap_or_default();
        if !roots.is_empty() && !roots.contains(&common.root) {
            let (wanted, found) = (&common.root, Vec::from_iter(roots));
            say(&format!(
                "no node has the root {wanted:?}; visible nodes have {found:?}. Use --root to select one"
            ));
        } else if let Some(view) = health::availability(client).await
            && !view.without_majority.is_empty()
        {
            say(&format!("warning: {}", view.problems.join("; ")));
        }
    }
    std::future::pending().await
}

/// Returns the roots of the nodes, from their liveliness tokens. Waits until at least one is visible.
async fn roots(client: &GridClient) -> Option<BTreeSet<String>> {
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let seen: LivenessHandler = Arc::new(move |token, _| {
        if let Some((root, _)) = token.as_str().rsplit_once("/@live/node/") {
            // The command may have finished.
            let _ = sender.send(root.to_owned());
        }
    });
    let _watch = client.session().watch(&KeyExpr::try_from("**/@live/node/*").ok()?, seen).ok()?;
    let first = receiver.recv().await?;
    tokio::time::sleep(PROBE_TIMEOUT).await;
    Some(std::iter::from_fn(|| receiver.try_recv().ok()).chain([first]).collect())
}

/// Completes on SIGINT or SIGTERM.
pub(super) async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut interrupt), Ok(mut terminate)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}
