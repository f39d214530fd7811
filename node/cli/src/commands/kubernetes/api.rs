//! Reads, creates and patches objects in the namespace of this pod, with the token of its service account.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use reqwest::{Client, Method, StatusCode, header, redirect};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use serde_json::Value;

/// Where Kubernetes mounts the token, the namespace and the CA certificate.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of attempts for a request that gets no response or a server error.
const ATTEMPTS: u32 = 3;
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// A kind of object.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    ConfigMap,
    Secret,
    Service,
    StatefulSet,
}

/// The service account lacks a permission, or no longer exists.
#[derive(Debug, thiserror::Error)]
#[error("Kubernetes API: access denied: {0}")]
pub(super) struct Denied(String);

#[derive(Debug)]
pub(super) struct Api {
    /// `https://host:port`.
    server: String,
    namespace: String,
    client: Client,
}

impl Api {
    /// Whether this pod has a token.
    pub(super) fn is_available() -> bool {
        Path::new(ACCOUNT).join("token").exists()
    }

    pub(super) fn in_pod() -> anyhow::Result<Self> {
        let variable = |name: &str| {
            std::env::var(name).with_context(|| format!("{name} is not set: not running in a Kubernetes pod"))
        };
        let (host, port) =
            (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?.parse::<u16>()?);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let trusted =
            CertificateDer::pem_slice_iter(read("ca.crt")?.as_bytes()).collect::<Result<Vec<_>, _>>()?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let provider = Arc::new(odgm_transport::crypto::provider());
        let signed =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build()?;
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Trust { trusted, signed }))
            .with_no_client_auth();
        // The token is for the API server alone, which is reached inside the cluster.
        let client = Client::builder().no_proxy().redirect(redirect::Policy::none());
        let client = client.tls_backend_preconfigured(tls).user_agent("odgm").timeout(TIMEOUT).build()?;
        Ok(Api {
            server: format!("https://{host}:{port}"),
            namespace: read("namespace")?.trim().to_owned(),
            client,
        })
    }

    /// Returns `None` if the object does not exist.
    pub(super) async fn get(&self, kind: Kind, name: &str) -> anyhow::Result<Option<Value>> {
        self.request(Method::GET, &self.path(kind, name), None).await
    }

    /// Fails if the object already exists.
    pub(super) async fn create(&self, kind: Kind, object: &Value) -> anyhow::Result<()> {
        let path = self.path(kind, "");
        let created = self.request(Method::POST, path.trim_end_matches('/'), Some(object)).await?;
        created.map(drop).context("the namespace does not exist")
    }

    /// Applies a JSON merge patch (RFC 7396).
    pub(super) async fn patch(&self, kind: Kind, name: &str, patch: &Value) -> anyhow::Result<()> {
        let patched = self.request(Method::PATCH, &self.path(kind, name), Some(patch)).await?;
        patched.map(drop).with_context(|| format!("{kind:?} {name} was deleted concurrently"))
    }

    fn path(&self, kind: Kind, name: &str) -> String {
        let (group, resource) = match kind {
            Kind::ConfigMap => ("api", "configmaps"),
            Kind::Secret => ("api", "secrets"),
            Kind::Service => ("api", "services"),
            Kind::StatefulSet => ("apis/apps", "statefulsets"),
        };
        format!("/{group}/v1/namespaces/{}/{resource}/{name}", self.namespace)
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Option<Value>> {
        let mut attempt = 1;
        let (status, answer) = loop {
            match self.send(&method, path, body).await {
                Ok((status, answer)) if !status.is_server_error() || attempt == ATTEMPTS => {
                    break (status, answer);
                }
                Err(error) if attempt == ATTEMPTS => {
                    return Err(error.context(format!("Kubernetes API: {method} {path}")));
                }
                _ => attempt += 1,
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        match status {
            StatusCode::NOT_FOUND => Ok(None),
            status if status.is_success() => Ok(Some(answer)),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(Denied(answer["message"].to_string()).into())
            }
            status => bail!("Kubernetes API: {method} {path}: {status}: {}", answer["message"]),
        }
    }

    async fn send(
        &self,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<(StatusCode, Value)> {
        let format =
            if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = self.client.request(method.clone(), format!("{}{path}", self.server));
        // Read the token for each request, because the kubelet renews it.
        let request = request.bearer_auth(read("token")?.trim()).header(header::CONTENT_TYPE, format);
        let mut response = request.body(body.map(Value::to_string).unwrap_or_default()).send().await?;
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            bytes.extend_from_slice(&chunk);
            anyhow::ensure!(
                bytes.len() <= MAX_RESPONSE_BYTES,
                "the response exceeds {MAX_RESPONSE_BYTES} bytes"
            );
        }
        Ok((response.status(), serde_json::from_slice(&bytes).unwrap_or_default()))
    }
}

fn read(file: &str) -> anyhow::Result<String> {
    let path = Path::new(ACCOUNT).join(file);
    std::fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// Accepts a certificate that `ca.crt` has signed, or one that is itself in `ca.crt`, as in clusters whose API server has a
/// self-signed certificate.
#[derive(Debug)]
struct Trust {
    trusted: Vec<CertificateDer<'static>>,
    signed: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.trusted.iter().any(|trusted| trusted.as_ref() == certificate.as_ref()) {
            true => Ok(ServerCertVerified::assertion()),
            false => self.signed.verify_server_cert(certificate, intermediates, name, ocsp, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}
