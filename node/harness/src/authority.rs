//! A certificate authority for tests, and the settings of nodes that use it.

use std::path::{Path, PathBuf};

use odgm_transport::login::Login;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use crate::Cluster;

/// Signs certificates and writes them to its directory.
#[derive(Debug)]
pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates an authority and writes its certificate to `NAME.pem`.
    pub fn create(dir: &Path, name: &str) -> Self {
        let (key, mut parameters) = (KeyPair::generate().unwrap(), CertificateParams::default());
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.distinguished_name.push(DnType::CommonName, name);
        std::fs::write(dir.join(format!("{name}.pem")), parameters.self_signed(&key).unwrap().pem()).unwrap();
        Authority { dir: dir.to_owned(), issuer: Issuer::new(parameters, key) }
    }

    /// Writes `NAME.pem` and `NAME.key`: a certificate for `127.0.0.1` with this common name, and its key.
    pub fn sign(&self, name: &str) {
        self.sign_with(name, |_| {});
    }

    /// Like `sign`, but lets `change` modify the certificate parameters.
    pub fn sign_with(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) {
        let (key, mut parameters) =
            (KeyPair::generate().unwrap(), CertificateParams::new(["127.0.0.1".to_owned()]).unwrap());
        parameters.distinguished_name.push(DnType::CommonName, name);
        change(&mut parameters);
        let certificate = parameters.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.dir.join(format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(self.dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
}

impl Cluster {
    /// Configures access control, and `tls` or `quic` on the client ports, for nodes that are not yet
    /// running. Returns the login of an administrator.
    pub fn encrypt(&mut self, protocol: &'static str) -> Login {
        let dir = self.dir().to_owned();
        Authority::create(&dir, "ca").sign("node");
        std::fs::write(dir.join("secret"), format!("the secret of the nodes in {}", dir.display())).unwrap();
        let file = |name: &str| dir.join(name).display().to_string();
        self.iter_mut().for_each(|node| node.listen_by(protocol));
        let endpoints = self.endpoints().join(", ");
        for node in self.iter_mut() {
            node.set("access.users.admin={password: password of admin, roles: [admin]}");
            node.set(&format!("cluster.secret_file={}", file("secret")));
            node.set(&format!("zenoh.connect=[{endpoints}]"));
            for (key, name) in [
                ("root_ca_certificate", "ca.pem"),
                ("listen_certificate", "node.pem"),
                ("listen_private_key", "node.key"),
            ] {
                node.set(&format!("zenoh.config.transport.link.tls.{key}={}", file(name)));
            }
        }
        let user = Some(("admin".to_owned(), "password of admin".to_owned()));
        Login { user, authorities: Some(dir.join("ca.pem")), certificate: None }
    }
}
