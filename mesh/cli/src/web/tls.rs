//! The certificate of the server: the user's own, or a self-signed one that is made once.
//!
//! The self-signed certificate is not a CA, so a client that trusts it trusts no other site. It does not expire, since
//! many boards have no clock.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use hedgerow::net::write_durably;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};
use ring::digest::{SHA256, digest};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use tokio_rustls::TlsAcceptor;

use super::hosts::{self, Hosts};
use super::tokens::{self, FOLDER};
use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::settings::api::Settings;

pub(super) struct Tls {
    pub(super) certificate: PathBuf,
    pub(super) fingerprint: String,
    key: PathBuf,
    leaf: CertificateDer<'static>,
    acceptor: TlsAcceptor,
    /// The times of both files when they were read.
    modified: [Option<SystemTime>; 2],
}

impl Tls {
    /// None: the server is on loopback, and has no certificate of the user.
    pub(super) fn of(
        home: &Path,
        ip: IpAddr,
        settings: &Settings,
        hosts: &Hosts,
    ) -> Outcome<Option<Self>> {
        if let Some((certificate, key)) = &settings.certificate {
            return Self::read(certificate, key).map(Some);
        }
        if ip.to_canonical().is_loopback() {
            return Ok(None);
        }
        let (certificate, key) =
            (home.join(FOLDER).join("cert.pem"), home.join(FOLDER).join("key.pem"));
        let reached = hosts::reachable(ip).to_string();
        if !certificate.exists() {
            let addresses = hosts::addresses().into_iter().map(|it| it.to_string());
            let names = hosts.names().cloned().chain(addresses).chain([reached.clone()]);
            tokens::make_folder(&home.join(FOLDER))?;
            make(&certificate, &key, &settings.board, names.collect())?;
        }
        let tls = Self::read(&certificate, &key)?;
        for name in hosts.named.iter().chain([&reached]).filter(|name| !tls.is_for(name)) {
            let path = certificate.display();
            tracing::warn!(
                "the certificate of the API is not for {name}; for a new one, remove {path} and \
                 start again"
            );
        }
        Ok(Some(tls))
    }

    /// The acceptor for the next connection. A renewed certificate needs no restart.
    pub(super) fn acceptor(&mut self) -> TlsAcceptor {
        let modified = modified(&self.certificate, &self.key);
        if modified != self.modified {
            self.modified = modified;
            match Self::read(&self.certificate, &self.key) {
                Ok(renewed) => *self = renewed,
                Err(failure) => tracing::warn!("{}; the earlier one stays", failure.message),
            }
        }
        self.acceptor.clone()
    }

    fn read(certificate: &Path, key: &Path) -> Outcome<Self> {
        let modified = modified(certificate, key);
        let chain = CertificateDer::pem_file_iter(certificate)
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
            .map_err(|error| unusable(certificate, error))?;
        let leaf =
            chain.first().ok_or_else(|| unusable(certificate, "it has no certificate"))?.clone();
        let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(key, error))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|it| it.with_no_client_auth().with_single_cert(chain, secret))
            .map_err(|error| unusable(certificate, error))?;
        let hash = digest(&SHA256, &leaf);
        let pairs: Vec<String> = hash.as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
        Ok(Self {
            certificate: certificate.to_owned(),
            fingerprint: pairs.join(":"),
            key: key.to_owned(),
            leaf,
            acceptor: Arc::new(config).into(),
            modified,
        })
    }

    fn is_for(&self, name: &str) -> bool {
        let parsed =
            ParsedCertificate::try_from(&self.leaf).ok().zip(ServerName::try_from(name).ok());
        parsed.is_some_and(|(leaf, name)| rustls::client::verify_server_name(&leaf, &name).is_ok())
    }
}

fn make(certificate: &Path, key: &Path, board: &str, mut names: BTreeSet<String>) -> Outcome {
    let failed = |error| Failure::failed(format!("cannot make a certificate: {error}"));
    // Clients may reject the whole certificate if one name is not a valid DNS name.
    names.retain(|name| ServerName::try_from(name.as_str()).is_ok());
    let mut params = CertificateParams::new(Vec::from_iter(names)).map_err(failed)?;
    params.distinguished_name.push(DnType::CommonName, format!("Hedgerow on {board}"));
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    let pair = KeyPair::generate().map_err(failed)?;
    let signed = params.self_signed(&pair).map_err(failed)?;
    // The certificate is written last, because its existence means that both files are complete.
    [(key, pair.serialize_pem()), (certificate, signed.pem())].iter().try_for_each(
        |(path, text)| {
            write_durably(path, text.as_bytes()).map_err(|error| fault("write", path, &error))
        },
    )
}

fn modified(certificate: &Path, key: &Path) -> [Option<SystemTime>; 2] {
    [certificate, key].map(|path| fs::metadata(path).and_then(|it| it.modified()).ok())
}

fn unusable(path: &Path, why: impl Display) -> Failure {
    let message = format!(
        "the API cannot use {} ({why}): it needs a certificate and its key, both as PEM",
        path.display()
    );
    Failure::new(Exit::Config, "api-certificate", message)
}
