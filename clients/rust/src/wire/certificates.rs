//! Turns the files of [`Tls`] into the configuration of one connection, and errors of TLS into
//! sentences. All of these errors have the kind `InvalidData`.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use ringway_tls::{CertificateError, Peer, authorities, explain, identity};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};

use crate::address::host;
use crate::options::Tls;

/// How long it may take to replace a certificate and its key.
const RENEWAL: Duration = Duration::from_secs(10);

/// How the sentence of a failed handshake or decryption begins.
pub(crate) const FAILED: &str = "TLS failed: ";

/// Files cannot be used, and one of them has just changed: the rest may follow.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct HalfRenewed(CertificateError);

impl Tls {
    /// Reads the files. For the server's own connections; no stable part of this crate.
    #[doc(hidden)]
    pub fn configuration(&self) -> io::Result<ClientConfig> {
        configuration(self)
    }
}

/// Reads the files, so that each connection uses their current content.
pub(crate) fn configuration(tls: &Tls) -> io::Result<ClientConfig> {
    let unusable = |error| match has_just_changed(tls) {
        true => wrong(HalfRenewed(error)),
        false => wrong(error),
    };
    let trusted = match &tls.ca {
        Some(path) => authorities(path).map_err(unusable)?,
        None => {
            let mut trusted = RootCertStore::empty();
            trusted.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            trusted
        }
    };
    let mut provider = aws_lc_rs::default_provider();
    // Like browsers, prefer AES-128: it has 10 rounds instead of 14.
    let preferred = rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != preferred);
    let provider = Arc::new(provider);
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers for both versions")
        .with_root_certificates(trusted);
    match (&tls.cert, &tls.key) {
        (Some(certificate), key) => {
            let own = identity(certificate, key.as_ref().unwrap_or(certificate), &provider);
            let own = SingleCertAndKey::from(own.map_err(unusable)?);
            Ok(builder.with_client_cert_resolver(Arc::new(own)))
        }
        (None, None) => Ok(builder.with_no_client_auth()),
        (None, Some(_)) => Err(wrong("a private key needs a certificate; name that as well")),
    }
}

fn has_just_changed(tls: &Tls) -> bool {
    let files = [&tls.ca, &tls.cert, &tls.key].into_iter().flatten();
    let mut changes = files.filter_map(|path| fs::metadata(path).ok()?.modified().ok());
    changes.any(|time| time.elapsed().is_ok_and(|age| age < RENEWAL))
}

/// Returns true if the error may end by itself, since the files are being replaced.
pub(crate) fn is_half_renewed(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<HalfRenewed>())
}

/// The name that the certificate of the server must have.
pub(crate) fn server_name(tls: &Tls, address: &str) -> io::Result<ServerName<'static>> {
    let name = tls.name.as_deref().unwrap_or_else(|| host(address));
    ServerName::try_from(name.to_owned()).map_err(|_| {
        wrong(format!("no certificate can have the name '{name}'; use a host name or an address"))
    })
}

/// The error of a connection whose encryption has failed.
pub(crate) fn failure(error: &rustls::Error) -> io::Error {
    match error {
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            wrong("the server does not speak TLS; connect without it, or give the server --cert")
        }
        error => wrong(format!("{FAILED}{}", explain(error, Peer::Server))),
    }
}

/// Replaces an error that rustls has caused with its [`failure`].
pub(crate) fn explained(error: io::Error) -> io::Error {
    error.get_ref().and_then(|cause| cause.downcast_ref()).map(failure).unwrap_or(error)
}

fn wrong(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}
