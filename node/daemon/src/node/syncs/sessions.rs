//! The sessions to other clusters. The syncs and mirrors with the same endpoints and login share one.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use odgm_node_mirror::driver::close;
use odgm_node_mirror::problem::Error;
use odgm_shard_client::{ClientOptions, GridClient};
use odgm_transport::endpoint;
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;
use tokio::sync::Mutex;

use crate::config::remote::Remote;

/// Time for zenoh to report its own timeout.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Sessions(RefCell<Vec<(Remote, Rc<Mutex<Site>>)>>);

/// Locked while a session is opened.
#[derive(Default)]
struct Site {
    session: Weak<GridClient>,
    /// When and why opening a session failed last.
    failure: Option<(Instant, Error)>,
}

/// One attempt's use of a session.
pub(super) struct Joined {
    /// Has the timeout of that attempt.
    pub(super) client: GridClient,
    shared: Rc<GridClient>,
}

impl Sessions {
    /// Uses the open session if it is connected. Otherwise replaces it, which makes its other users join again.
    pub(super) async fn join(&self, remote: &Remote) -> Result<Joined, Error> {
        let (asked, site) = (Instant::now(), self.site(remote));
        let mut site = site.lock().await;
        let shared = match site.session.upgrade().filter(|open| open.session().connections() > 0) {
            Some(open) => open,
            None => {
                if let Some((_, error)) = site.failure.as_ref().filter(|(failed, _)| *failed > asked) {
                    return Err(error.clone());
                }
                let opened = connect(remote).await;
                let opened = Rc::new(
                    opened.inspect_err(|error| site.failure = Some((Instant::now(), error.clone())))?,
                );
                if let Some(replaced) = std::mem::replace(&mut site.session, Rc::downgrade(&opened)).upgrade()
                {
                    close(GridClient::clone(&replaced)).await;
                }
                opened
            }
        };
        Ok(Joined {
            client: shared.with_timeouts(remote.timeout.duration(), shared.options().attempt),
            shared,
        })
    }

    fn site(&self, remote: &Remote) -> Rc<Mutex<Site>> {
        let mut sites = self.0.borrow_mut();
        let is_same = |known: &Remote| *known == Remote { timeout: known.timeout, ..remote.clone() };
        if let Some((_, site)) = sites.iter().find(|(known, _)| is_same(known)) {
            return site.clone();
        }
        let site = Rc::<Mutex<Site>>::default();
        sites.push((remote.clone(), site.clone()));
        site
    }
}

impl Joined {
    /// Closes the session unless another attempt uses it.
    pub(super) async fn leave(self) {
        if let Some(last) = Rc::into_inner(self.shared) {
            close(last).await;
        }
    }
}

/// Reads the files of the login each time, because they may be installed or replaced while the node runs.
async fn connect(options: &Remote) -> Result<GridClient, Error> {
    let Remote { connect, root, user, password_file, cacert, cert, key, .. } = options.clone();
    let password = password_file.map(|file| match std::fs::read_to_string(&file) {
        Ok(text) => Ok(text.trim_end_matches(['\r', '\n']).to_owned()),
        Err(error) => Err(Error::Settings(format!("password_file {}: {error}", file.display()))),
    });
    let login =
        Login { user: user.zip(password.transpose()?), authorities: cacert, certificate: cert.zip(key) };
    let deadline = options.timeout.duration();
    let endpoints = connect.iter().flat_map(|text| endpoint::complete(text)).collect();
    let session =
        SessionOptions { connect_timeout: Some(deadline), ..SessionOptions::client(endpoints).login(&login) };
    session.validate().map_err(|error| Error::Settings(error.to_string()))?;
    let client = ClientOptions { deadline, ..ClientOptions::under(&root).expect("the root is valid") };
    let opened = tokio::time::timeout(deadline + GRACE, GridClient::open(&session, client)).await;
    opened.unwrap_or(Err(odgm_transport::Error::Timeout(deadline))).map_err(|error| match error {
        odgm_transport::Error::Credentials(problem) => Error::Settings(problem),
        odgm_transport::Error::Rejected(cause) => Error::Stopped(cause),
        error => Error::Unreachable(error.to_string()),
    })
}
