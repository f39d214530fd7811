//! TLS on the HTTP port. The files are read again every few seconds, so a renewed certificate needs no restart.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::server::TlsStream;

use crate::config::HttpOptions;

const RELOAD_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Clone)]
pub(crate) struct Tls {
    options: Arc<HttpOptions>,
    /// The last usable configuration, and when the files were last read.
    loaded: Arc<Mutex<(Arc<ServerConfig>, Instant)>>,
}

impl Tls {
    /// Reads the certificate and the key, if they are configured.
    pub(crate) fn read(options: &HttpOptions) -> anyhow::Result<Option<Tls>> {
        if options.certificate_file.is_empty() {
            return Ok(None);
        }
        let loaded = Arc::new(Mutex::new((load(options)?, Instant::now())));
        Ok(Some(Tls { options: Arc::new(options.clone()), loaded }))
    }

    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        TlsAcceptor::from(self.config().await).accept(stream).await
    }

    async fn config(&self) -> Arc<ServerConfig> {
        let (config, read) = &mut *self.loaded.lock().await;
        if read.elapsed() >= RELOAD_INTERVAL {
            *read = Instant::now();
            let options = self.options.clone();
            match tokio::task::spawn_blocking(move || load(&options)).await {
                Ok(Ok(renewed)) => *config = renewed,
                Ok(Err(error)) => tracing::warn!("keeping the previous certificate: {error:#}"),
                Err(_) => {}
            }
        }
        config.clone()
    }
}

fn load(options: &HttpOptions) -> anyhow::Result<Arc<ServerConfig>> {
    let HttpOptions { certificate_file, key_file, .. } = options;
    let chain = CertificateDer::pem_file_iter(certificate_file)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .with_context(|| format!("http.certificate_file {certificate_file}"))?;
    anyhow::ensure!(
        !chain.is_empty(),
        "http.certificate_file {certificate_file}: no certificate in PEM format"
    );
    let key = PrivateKeyDer::from_pem_file(key_file).with_context(|| format!("http.key_file {key_file}"))?;
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .with_context(|| format!("http.key_file {key_file} does not fit http.certificate_file"))?;
    Ok(Arc::new(config))
}
