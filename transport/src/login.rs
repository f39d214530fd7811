//! Client credentials for nodes that require authentication.

use std::fmt;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::options::SessionOptions;

/// User name and password of clients that present a certificate and have no password of their own. This value
/// is not a secret: the permissions of such a session come from the certificate alone.
pub const CERTIFICATE_USER: &str = "certificate";

/// Returns the name by which a client with only a certificate is known. No user can have it.
pub fn certificate_holder(common_name: &str) -> String {
    format!("{CERTIFICATE_USER}:{common_name}")
}

/// The credentials that a session presents to the nodes, and the authorities that it uses to verify them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    /// User name and password.
    pub user: Option<(String, String)>,
    /// PEM file with the certificate authorities that signed the nodes' certificates.
    pub authorities: Option<PathBuf>,
    /// PEM files of the client certificate and its private key.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login")
            .field("user", &self.user.as_ref().map(|(name, _)| name))
            .field("authorities", &self.authorities)
            .field("certificate", &self.certificate)
            .finish()
    }
}

impl SessionOptions {
    /// Adds a login to these options.
    #[must_use]
    pub fn login(mut self, login: &Login) -> Self {
        let by_certificate = || (CERTIFICATE_USER.to_owned(), CERTIFICATE_USER.to_owned());
        let user = login.user.clone().or_else(|| login.certificate.is_some().then(by_certificate));
        if let Some((name, password)) = user {
            self.set("transport/auth/usrpwd", json!({"user": name, "password": password}));
        }
        let text = |path: &Path| json!(path.to_string_lossy());
        if let Some(authorities) = &login.authorities {
            self.set("transport/link/tls/root_ca_certificate", text(authorities));
        }
        if let Some((certificate, key)) = &login.certificate {
            self.set("transport/link/tls/enable_mtls", json!(true));
            self.set("transport/link/tls/connect_certificate", text(certificate));
            self.set("transport/link/tls/connect_private_key", text(key));
        }
        self
    }

    /// Returns these options without their login, if that only stands in for a certificate.
    pub(crate) fn without_certificate_user(&self) -> Option<Self> {
        let (key, mut options) = ("transport/auth/usrpwd", self.clone());
        options.set(key, json!({}));
        let stand_in = json!({"user": CERTIFICATE_USER, "password": CERTIFICATE_USER});
        (self.settings().get(key) == Some(&stand_in)).then_some(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_is_accepted_by_zenoh_and_hides_its_password() {
        let login = Login {
            user: Some(("alice".into(), "correct horse".into())),
            authorities: Some("ca.pem".into()),
            certificate: Some(("alice.pem".into(), "alice.key".into())),
        };
        let options = SessionOptions::client(vec!["tls/node.example:7447".into()]).login(&login);
        assert_eq!(options.validate(), Ok(()));
        assert_eq!(options.config["transport"]["auth"]["usrpwd"]["user"], "alice");
        assert!(!format!("{login:?}").contains("horse"));
        let login = Login { user: None, ..login };
        let options = SessionOptions::default().login(&login);
        assert_eq!(options.config["transport"]["auth"]["usrpwd"]["user"], CERTIFICATE_USER);
        assert_eq!(SessionOptions::default().login(&Login::default()), SessionOptions::default());
    }
}
