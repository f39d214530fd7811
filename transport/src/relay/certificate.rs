//! Inspects the certificate of a listener, and decides whether a renewed one may replace it.

use std::time::{Duration, SystemTime};

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::settings::{AUTHORITIES, CONNECT, KeyPair, LISTEN, Pem, invalid};
use super::tls;
use crate::options::SessionOptions;
use crate::{Error, Result};

/// The certificate, private key and authorities that the listeners of a session use.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ServerTls {
    certificate: Option<KeyPair>,
    authorities: Option<Pem>,
}

impl ServerTls {
    /// Reads the files that the options name, if the session has an encrypted listener.
    ///
    /// # Errors
    /// [`Error::Credentials`] names the file that is missing or unusable.
    pub fn read(options: &SessionOptions) -> Result<Self> {
        let (tls, problems) = ServerTls::default().reload(options, SystemTime::UNIX_EPOCH);
        problems.into_iter().next().map_or(Ok(tls), Err)
    }

    /// Reads the files again. The authorities and the certificate are replaced independently; if a
    /// replacement is unusable, the current value is kept and the reason is returned.
    pub fn reload(&self, options: &SessionOptions, now: SystemTime) -> (ServerTls, Vec<Error>) {
        let (mut next, mut problems) = (self.clone(), Vec::new());
        if !options
            .listen
            .iter()
            .any(|endpoint| endpoint.starts_with("tls/") || endpoint.starts_with("quic/"))
        {
            return (next, problems);
        }
        let authorities = Pem::read(options, AUTHORITIES);
        match authorities.and_then(|pem| pem.iter().try_for_each(|pem| pem.roots().map(drop)).map(|()| pem)) {
            Ok(authorities) => next.authorities = authorities,
            Err(problem) => problems.push(problem),
        }
        match KeyPair::read(options, LISTEN).and_then(|pair| self.check(pair, &next, now)) {
            Ok(certificate) => next.certificate = certificate,
            Err(problem) => problems.push(problem),
        }
        (next, problems)
    }

    /// Rejects a certificate that clients would reject, as far as the node can determine.
    fn check(
        &self,
        candidate: Option<KeyPair>,
        next: &ServerTls,
        now: SystemTime,
    ) -> Result<Option<KeyPair>> {
        let Some(pair) = candidate.as_ref().filter(|_| candidate != self.certificate) else {
            return Ok(candidate);
        };
        let chain = pair.parse()?.cert;
        let Some(installed) = self.certificate.as_ref().and_then(|pair| pair.chain.certificates().ok())
        else {
            return Ok(candidate);
        };
        // Clients may trust an authority that the node does not know. The installed certificate shows whether
        // that is the case.
        let knows_authority = self.verify_chain(&installed).is_ok();
        let was_named = |name: &ServerName<'_>| covers(&chain, name);
        let problem = validity_problem(&chain, now).or_else(|| {
            let (old, new) = (names(&installed), names(&chain));
            if new.is_empty() {
                Some("has no subject alternative name".to_owned())
            } else if !old.is_empty() && !old.iter().any(was_named) {
                Some("is not valid for any name of the installed certificate".to_owned())
            } else {
                let error = next.verify_chain(&chain).err()?;
                let is_unknown = error == rustls::CertificateError::UnknownIssuer.into();
                match is_unknown {
                    true => {
                        knows_authority.then(|| format!("is not signed by an authority in {AUTHORITIES}"))
                    }
                    false => Some(format!("would be rejected by clients: {error}")),
                }
            }
        });
        match problem {
            Some(problem) => Err(invalid(&pair.chain.source, &problem)),
            None => Ok(candidate),
        }
    }

    /// Verifies a chain as a client would have at the time the certificate was issued.
    fn verify_chain(&self, chain: &[CertificateDer<'_>]) -> std::result::Result<(), rustls::Error> {
        let (first, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let roots = tls::trusted_roots(self.authorities.as_ref());
        let roots = roots.map_err(|error| rustls::Error::General(error.to_string()))?;
        let issued =
            chain.iter().filter_map(parse).map(|parsed| parsed.validity().not_before.timestamp()).max();
        let issued = UnixTime::since_unix_epoch(seconds(issued.unwrap_or_default()));
        let algorithms = crate::crypto::provider().signature_verification_algorithms.all;
        let first = ParsedCertificate::try_from(first)?;
        verify_server_cert_signed_by_trust_anchor(&first, &roots, intermediates, issued, algorithms)
    }

    /// Returns the earliest expiry time in the certificate chain.
    pub fn expires(&self) -> Option<SystemTime> {
        expiry(&self.certificate.as_ref()?.chain.certificates().ok()?)
    }

    /// Returns the reason why clients would reject the certificate at `now`, if any.
    pub fn validity_problem(&self, now: SystemTime) -> Option<Error> {
        let chain = &self.certificate.as_ref()?.chain;
        validity_problem(&chain.certificates().ok()?, now).map(|problem| invalid(&chain.source, &problem))
    }

    /// Returns the certificate chain and its key, for a listener outside the relay.
    ///
    /// # Errors
    /// [`Error::Credentials`] if none is configured.
    pub fn certified_key(&self) -> Result<rustls::sign::CertifiedKey> {
        self.certificate.as_ref().ok_or_else(|| invalid(LISTEN[0], "must be set"))?.parse()
    }

    /// Whether both trust the same authorities.
    pub fn has_authorities_of(&self, other: &ServerTls) -> bool {
        self.authorities == other.authorities
    }

    /// Makes the options use these contents, regardless of later changes to the files.
    pub fn apply_to(&self, options: &mut SessionOptions) {
        let pair = self.certificate.iter().flat_map(|pair| [&pair.chain, &pair.key]);
        pair.chain(&self.authorities).for_each(|pem| pem.write(options));
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(certificate).ok().map(|(_, parsed)| parsed)
}

fn seconds(timestamp: i64) -> Duration {
    Duration::from_secs(timestamp.try_into().unwrap_or(0))
}

fn validity_problem(chain: &[CertificateDer<'_>], now: SystemTime) -> Option<String> {
    let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let validity = parse(chain.first()?)?.validity().clone();
    if now > seconds(validity.not_after.timestamp()) {
        return Some(format!("expired on {}", validity.not_after));
    }
    (now < seconds(validity.not_before.timestamp()))
        .then(|| format!("is not valid before {}", validity.not_before))
}

/// The subject alternative names of the first certificate. A wildcard is represented by a name that it matches.
fn names(chain: &[CertificateDer<'_>]) -> Vec<ServerName<'static>> {
    let Some(parsed) = chain.first().and_then(parse) else { return Vec::new() };
    let Ok(Some(extension)) = parsed.subject_alternative_name() else { return Vec::new() };
    let name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => ServerName::try_from(name.replacen('*', "any", 1)).ok(),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(std::net::IpAddr::from))
                .ok()
                .map(ServerName::from)
        }
        _ => None,
    };
    extension.value.general_names.iter().filter_map(name).collect()
}

fn covers(chain: &[CertificateDer<'_>], name: &ServerName<'_>) -> bool {
    let parsed = chain.first().and_then(|first| ParsedCertificate::try_from(first).ok());
    parsed.is_some_and(|parsed| verify_server_name(&parsed, name).is_ok())
}

/// The common name of the first certificate.
pub(super) fn common_name(chain: &[CertificateDer<'_>]) -> Option<String> {
    let parsed = parse(chain.first()?)?;
    let name = parsed.subject().iter_common_name().next()?.as_str().ok()?;
    Some(name.to_owned())
}

/// Returns the common name of the certificate that a client presents. Blocks on disk I/O.
pub(crate) fn client_name(options: &SessionOptions) -> Option<String> {
    common_name(&Pem::read(options, CONNECT[0]).ok()??.certificates().ok()?)
}

/// The earliest expiry in a chain.
pub(super) fn expiry(chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let earliest =
        chain.iter().filter_map(parse).map(|parsed| parsed.validity().not_after.timestamp()).min()?;
    SystemTime::UNIX_EPOCH.checked_add(seconds(earliest))
}

/// Completes when a chain expires, if `close_link_on_expiration` is enabled. Allows for steps of the wall
/// clock while waiting.
#[expect(
    clippy::disallowed_methods,
    reason = "certificates expire by the real clock, and the relay is not simulated"
)]
pub(super) async fn expired(expiry: Option<SystemTime>) {
    const CHECK_INTERVAL: Duration = Duration::from_secs(60);
    let Some(expiry) = expiry else { return std::future::pending().await };
    while let Ok(left) = expiry.duration_since(SystemTime::now()) {
        tokio::time::sleep(left.min(CHECK_INTERVAL)).await;
    }
}
