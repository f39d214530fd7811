//! Reads the files referenced by a configuration, as at startup, and reports every unusable file.

use std::path::Path;
use std::time::SystemTime;

use odgm_transport::relay::ServerTls;
use odgm_transport::secrets::Secrets;

use super::Configuration;
use super::endpoints::{DICTIONARY, is_mutual};
use super::secret::read_password;

/// Returns the time against which certificate validity is checked.
#[expect(clippy::disallowed_methods, reason = "clients compare with the real clock")]
pub(crate) fn certificate_time() -> SystemTime {
    SystemTime::now()
}

impl Configuration {
    /// Returns the errors in the password, certificate and cluster secret files. Skips files in directories
    /// for which `is_skipped` returns true.
    pub fn check_files(&self, is_skipped: impl Fn(&Path) -> bool) -> Vec<String> {
        let is_read = |file: &str| !file.is_empty() && !Path::new(file).parent().is_some_and(&is_skipped);
        let mut errors = Vec::new();
        let users = self.access.iter().flat_map(|access| &access.users);
        for (name, user) in users.filter(|(_, user)| is_read(&user.password_file)) {
            errors.extend(read_password(name, &user.password_file).err());
        }
        if is_read(&self.cluster.secret_file) {
            errors.extend(self.read_secrets().err().map(|error| format!("{error:#}")));
        }
        let session = self.client_session_with(self.fixed_roles.listeners.keys());
        let settings = self.zenoh_settings();
        let users = settings
            .get(DICTIONARY)
            .and_then(|file| file.as_str())
            .filter(|file| file.is_empty() || is_read(file));
        errors.extend(users.and_then(|file| {
            std::fs::read(file).err().map(|error| format!("dictionary_file {file}: {error}"))
        }));
        let has_authorities = ["", "_base64"]
            .iter()
            .any(|form| settings.get(&format!("transport/link/tls/root_ca_certificate{form}")).is_some());
        let needs_them =
            |endpoint: &String| is_mutual(endpoint, &settings) && !endpoint.contains("root_ca_certificate");
        if !has_authorities && session.listen.iter().any(needs_them) {
            errors.push("root_ca_certificate: must be set with enable_mtls".to_owned());
        }
        if session.certificate_files().unwrap_or_default().iter().all(|file| is_read(file)) {
            let problem =
                ServerTls::read(&session).map_or_else(Some, |tls| tls.validity_problem(certificate_time()));
            errors.extend(problem.map(|problem| problem.to_string()));
        }
        errors
    }

    /// Reads the cluster secrets. This node's own secret comes first.
    pub(crate) fn read_secrets(&self) -> anyhow::Result<Secrets> {
        let path = &self.cluster.secret_file;
        if path.is_empty() {
            return Ok(Secrets::default());
        }
        let parsed =
            std::fs::read(path).map_err(|error| error.to_string()).and_then(|file| Secrets::parse(&file));
        parsed.map_err(|error| anyhow::anyhow!("cluster.secret_file {path}: {error}"))
    }
}
