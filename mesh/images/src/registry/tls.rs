//! TLS for registries: which server certificates are accepted, and which client certificate this board presents.
//!
//! The folder of a registry is read as Docker reads it: `*.crt` are authorities in addition to those of the system, and
//! `NAME.cert` with `NAME.key` is the certificate of the client.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use super::is_loopback_host;
use crate::ImageError;

/// The settings of TLS for a registry whose certificates are in `folder`. An insecure registry may have any certificate.
pub(super) fn config(folder: &Path, is_insecure: bool) -> Result<ClientConfig, ImageError> {
    // Other code in the program may already have installed a crypto provider. That provider works, too.
    _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let provider = rustls::crypto::CryptoProvider::get_default().expect("one is installed");
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .expect("a provider has the ciphers of these versions");
    let files = files_in(folder)?;
    let with_extension = |end: &'static str| {
        files.iter().filter(move |file| file.extension().is_some_and(|it| it == end))
    };
    // Errors are ignored: a system without CA certificates can still reach the registries that need none.
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    for file in with_extension("crt") {
        trusted.extend(certificates(file)?);
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let algorithms = builder.crypto_provider().signature_verification_algorithms;
    let verifier = Arc::new(Verifier { trusted, roots, algorithms, is_insecure });
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let Some(own) = with_extension("cert").next() else { return Ok(builder.with_no_client_auth()) };
    let key = own.with_extension("key");
    if !key.exists() {
        return Err(unusable(
            own,
            "it has no .key beside it. The file of an authority ends in .crt",
        ));
    }
    let key = PrivateKeyDer::from_pem_file(&key).map_err(|error| unusable(&key, error))?;
    builder.with_client_auth_cert(certificates(own)?, key).map_err(|error| unusable(own, error))
}

/// The files in a folder, sorted. Most boards have no such folder, and only root may read Docker's folder.
fn files_in(folder: &Path) -> Result<Vec<PathBuf>, ImageError> {
    let entries = match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            return Ok(Vec::new());
        }
        entries => entries.map_err(ImageError::disk("read", folder))?,
    };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.sort();
    Ok(files)
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, ImageError> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(all) if all.is_empty() => Err(unusable(file, "it has no certificate in the PEM format")),
        all => all.map_err(|error| unusable(file, error)),
    }
}

fn unusable(file: &Path, cause: impl ToString) -> ImageError {
    ImageError::Settings { file: file.to_owned(), cause: cause.to_string() }
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    /// Skips all checks. That includes the handshake signature, because that check refuses X.509 v1 certificates.
    is_insecure: bool,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.is_insecure || is_loopback_host(&name.to_str()) {
            return Ok(ServerCertVerified::assertion());
        }
        let parsed = ParsedCertificate::try_from(presented)?;
        let (roots, all) = (&self.roots, self.algorithms.all);
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all) {
            // Docker and curl accept a certificate that is trusted itself. webpki has checked its dates at this point.
            Err(error) if lacks_authority(&error) && self.trusted.contains(presented) => {}
            Err(error) if lacks_authority(&error) && self.trusted.is_empty() => {
                return Err(Error::General(NO_AUTHORITIES.to_owned()));
            }
            Err(error) if lacks_authority(&error) => Err(CertificateError::UnknownIssuer)?,
            signed => signed?,
        }
        verify_server_name(&parsed, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.is_insecure {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.is_insecure {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Whether no trusted authority has signed the certificate, or it is an authority itself, as `openssl req -x509` makes it.
fn lacks_authority(error: &Error) -> bool {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => true,
        Error::InvalidCertificate(CertificateError::Other(other)) => {
            matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
        }
        _ => false,
    }
}

const NO_AUTHORITIES: &str =
    "no authority for the peer certificate: install the package `ca-certificates`";
