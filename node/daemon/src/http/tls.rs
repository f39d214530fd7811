//! TLS on the HTTP port. The files are read again every few seconds, and a renewed certificate replaces the
//! installed one by the same rules as on the client port.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, RwLock};

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::options::SessionOptions;
use odgm_transport::relay::ServerTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::server::TlsStream;

use super::logins::FAILURES;
use crate::clients::access_status::AccessStatus;
use crate::clients::reload_schedule::ReloadSchedule;
use crate::config::{HttpSection, certificate_time};

/// The certificate and key of the HTTP port.
#[derive(Debug, Clone)]
pub struct Tls {
    /// Names the files, as the settings of a zenoh listener would.
    files: Arc<SessionOptions>,
    installed: Arc<RwLock<(ServerTls, Arc<ServerConfig>)>>,
}

impl Tls {
    /// Reads the certificate and the key, if they are configured.
    pub fn read(options: &HttpSection) -> Result<Option<Tls>, String> {
        if options.certificate_file.is_empty() {
            return Ok(None);
        }
        let mut files =
            SessionOptions { listen: vec![format!("tls/{}", options.listen)], ..SessionOptions::default() };
        files.set("transport/link/tls/listen_certificate", options.certificate_file.as_str().into());
        files.set("transport/link/tls/listen_private_key", options.key_file.as_str().into());
        let certificate = ServerTls::read(&files).map_err(problem)?;
        let config = server_config(&certificate)?;
        Ok(Some(Tls { files: Arc::new(files), installed: Arc::new(RwLock::new((certificate, config))) }))
    }

    /// Returns why clients reject the installed certificate now, if they do.
    pub fn validity_problem(&self) -> Option<String> {
        self.installed.read().unpoisoned().0.validity_problem(certificate_time()).map(problem)
    }

    /// Returns `None` if the handshake fails.
    pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        address: SocketAddr,
    ) -> Option<TlsStream<S>> {
        let config = self.installed.read().unpoisoned().1.clone();
        let error = match TlsAcceptor::from(config).accept(stream).await {
            Ok(stream) => return Some(stream),
            Err(error) => error,
        };
        // Other kinds are callers that left, such as a check of the port.
        if error.kind() == io::ErrorKind::InvalidData
            && let Some(suppressed) = FAILURES.admit(address, error.to_string())
        {
            tracing::warn!(%address, reason = ?error.to_string(), suppressed, "TLS handshake on the HTTP port failed");
        }
        None
    }

    /// Installs renewed files and reports their problems. Never completes. A change takes effect once two
    /// consecutive polls see it, because a file may be read while it is being written.
    pub(super) async fn follow(&self, status: &AccessStatus) {
        let (mut previous, mut problems) = (None, Vec::new());
        let mut schedule = ReloadSchedule::new(&status.reloads);
        loop {
            let (installed, files) = (self.installed.read().unpoisoned().0.clone(), self.files.clone());
            status.publish_http(
                problems.iter().cloned().chain(self.validity_problem()).collect(),
                installed.expires(),
            );
            schedule.tick().await;
            let seen =
                tokio::task::spawn_blocking(move || installed.reload(&files, certificate_time())).await.ok();
            if let Some((certificate, unusable)) = seen.clone().filter(|_| seen == previous) {
                problems =
                    unusable.into_iter().map(|error| problem(format!("not installed: {error}"))).collect();
                problems.extend(self.install(certificate).err());
            }
            previous = seen;
        }
    }

    fn install(&self, certificate: ServerTls) -> Result<(), String> {
        if certificate != self.installed.read().unpoisoned().0 {
            let config = server_config(&certificate)?;
            *self.installed.write().unpoisoned() = (certificate, config);
            tracing::info!("installed a new certificate on the HTTP port");
        }
        Ok(())
    }
}

fn server_config(certificate: &ServerTls) -> Result<Arc<ServerConfig>, String> {
    let key = certificate.certified_key().map_err(problem)?;
    let builder = ServerConfig::builder_with_provider(Arc::new(odgm_transport::crypto::provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(problem)?;
    Ok(Arc::new(builder.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(key)))))
}

fn problem(error: impl std::fmt::Display) -> String {
    format!("http.certificate_file and http.key_file: {error}")
}
