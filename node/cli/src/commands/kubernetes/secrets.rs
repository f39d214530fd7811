//! Creates the Secrets for access control once, and never replaces a password, the cluster secret or the CA.
//!
//! | Secret | keys |
//! |---|---|
//! | `NAME-access` | `admin`, `cluster-secret` |
//! | `NAME-ca` | `ca.crt`, `ca.key`; no pod mounts it |
//! | `NAME-tls` | `ca.crt`, `tls.crt`, `tls.key`; issued again when a name is missing |

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::distr::{Alphanumeric, SampleString};
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair};
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use serde_json::{Map, Value, json};

use super::api::{Api, Kind};
use crate::output::say;

const PASSWORD_CHARS: usize = 32;

pub(super) async fn ensure(api: &Api, name: &str, tls_names: &[String]) -> anyhow::Result<()> {
    let access = format!("{name}-access");
    if existing(api, &access).await?.is_none() {
        let random = || Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
        create(api, &access, "Opaque", &[("admin", random()), ("cluster-secret", random())]).await?;
    }
    if tls_names.is_empty() { Ok(()) } else { ensure_certificate(api, name, tls_names).await }
}

async fn ensure_certificate(api: &Api, name: &str, names: &[String]) -> anyhow::Result<()> {
    let (tls_name, ca_name) = (format!("{name}-tls"), format!("{name}-ca"));
    let (installed, ca) = (existing(api, &tls_name).await?, existing(api, &ca_name).await?);
    if let Some(installed) = &installed {
        let Some(missing) = missing_name(&field(installed, "tls.crt")?, names)? else { return Ok(()) };
        if ca.as_ref().is_none_or(|ca| ca["data"]["ca.crt"] != installed["data"]["ca.crt"]) {
            bail!(
                "the certificate in Secret {tls_name} is not valid for {missing}, and the key of its CA \
                 was not kept. Delete that Secret and upgrade again to get a new CA; all clients then \
                 need its ca.crt"
            );
        }
    }
    let (ca_certificate, ca_key) = match ca {
        Some(ca) => (field(&ca, "ca.crt")?, field(&ca, "ca.key")?),
        None => {
            let key = KeyPair::generate()?;
            let (certificate, key) = (authority(name).self_signed(&key)?.pem(), key.serialize_pem());
            create(api, &ca_name, "Opaque", &[("ca.crt", certificate.clone()), ("ca.key", key.clone())])
                .await?;
            (certificate, key)
        }
    };
    let (certificate, key) = issue(name, names, &ca_key)?;
    let fields = [("ca.crt", ca_certificate), ("tls.crt", certificate), ("tls.key", key)];
    if installed.is_none() {
        return create(api, &tls_name, "kubernetes.io/tls", &fields).await;
    }
    api.patch(Kind::Secret, &tls_name, &json!({"data": data(&fields)})).await?;
    say(&format!("issued a new certificate in Secret {tls_name}"));
    Ok(())
}

fn subject(common_name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, common_name);
    subject
}

fn authority(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = subject(&format!("{name} authority"));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters
}

/// Issues a certificate for these names and returns it with its key, in PEM. It does not expire, because
/// nothing would renew it.
fn issue(name: &str, names: &[String], ca_key: &str) -> anyhow::Result<(String, String)> {
    let issuer = Issuer::new(authority(name), KeyPair::from_pem(ca_key).context("ca.key")?);
    let (mut parameters, key) = (CertificateParams::new(names)?, KeyPair::generate()?);
    parameters.distinguished_name = subject(name);
    Ok((parameters.signed_by(&key, &issuer)?.pem(), key.serialize_pem()))
}

/// Returns the first name for which the certificate is not valid.
fn missing_name<'a>(certificate: &str, names: &'a [String]) -> anyhow::Result<Option<&'a String>> {
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).context("tls.crt")?;
    let parsed = ParsedCertificate::try_from(&certificate).context("tls.crt")?;
    for name in names {
        let example = ServerName::try_from(name.replacen('*', "any", 1));
        let example = example.with_context(|| format!("{name:?} is not a valid host name or IP address"))?;
        if verify_server_name(&parsed, &example).is_err() {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Returns the annotations that keep Helm, Argo CD and Flux from deleting a Secret rendered by an earlier
/// chart.
fn keep() -> Value {
    json!({
        "helm.sh/resource-policy": "keep",
        "argocd.argoproj.io/sync-options": "Prune=false",
        "kustomize.toolkit.fluxcd.io/prune": "disabled",
    })
}

async fn existing(api: &Api, name: &str) -> anyhow::Result<Option<Value>> {
    let found = api.get(Kind::Secret, name).await?;
    if found.is_some() {
        api.patch(Kind::Secret, name, &json!({"metadata": {"annotations": keep()}})).await?;
    }
    Ok(found)
}

async fn create(api: &Api, name: &str, kind: &str, fields: &[(&str, String)]) -> anyhow::Result<()> {
    let metadata =
        json!({"name": name, "annotations": keep(), "labels": {"app.kubernetes.io/managed-by": "odgm"}});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": kind, "data": data(fields)});
    api.create(Kind::Secret, &secret).await?;
    say(&format!("created Secret {name}"));
    Ok(())
}

fn data(fields: &[(&str, String)]) -> Map<String, Value> {
    fields.iter().map(|(key, value)| ((*key).to_owned(), STANDARD.encode(value).into())).collect()
}

fn field(secret: &Value, key: &str) -> anyhow::Result<String> {
    let text =
        secret["data"][key].as_str().and_then(|text| String::from_utf8(STANDARD.decode(text).ok()?).ok());
    text.with_context(|| format!("Secret {} has no {key}", secret["metadata"]["name"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_was_added_is_missing_until_the_certificate_is_issued_again() {
        let ca_key = KeyPair::generate().unwrap().serialize_pem();
        let names = ["grid", "*.grid-nodes.default.svc", "127.0.0.1", "grid.example"].map(str::to_owned);
        let (before, _) = issue("grid", &names[..3], &ca_key).unwrap();
        assert_eq!(missing_name(&before, &names[..3]).unwrap(), None);
        assert_eq!(missing_name(&before, &names).unwrap(), Some(&names[3]));
        assert_eq!(missing_name(&issue("grid", &names, &ca_key).unwrap().0, &names).unwrap(), None);
    }
}
