//! Reads certificates and private keys from files in PEM form.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

/// Bytes of a file that are read: many times the authorities that a host trusts.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// How DER begins: with the tag of a sequence.
const DER_SEQUENCE: u8 = 0x30;
/// Editors on Windows write this before text.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// A file cannot be read.
    #[error("cannot read {}: {source}; check the path, and that this user may read it",
        path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file has other content.
    #[error("{} has no {wanted} in PEM form; name the file that has one", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What it should contain.
        wanted: &'static str,
    },
    /// A file has what it should, but in a form that cannot be used or that does not fit the rest.
    #[error("{} cannot be used: {reason}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// What is wrong, and what to do.
        reason: String,
    },
}

/// Reads a certificate with its intermediate ones, and its private key.
pub fn identity(
    certificate: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, CertificateError> {
    let (chain, secret) = (certificates(certificate)?, private_key(key)?);
    let signer = provider.key_provider.load_private_key(secret).map_err(|_| {
        let reason = "the key is damaged or of a kind that is not supported; use RSA with 2048 to \
                      8192 bits, ECDSA with P-256, P-384 or P-521, or Ed25519";
        unusable(key, reason)
    })?;
    let identity = CertifiedKey::new(chain, signer);
    match identity.keys_match() {
        Ok(()) => Ok(identity),
        Err(rustls::Error::InconsistentKeys(_)) => {
            let reason = format!(
                "it does not belong to the first certificate in {}; use the key for which that was \
                 issued, and put intermediate certificates after it",
                certificate.display()
            );
            Err(unusable(key, reason))
        }
        Err(_) => Err(unusable(
            certificate,
            "its first certificate is damaged, has an unknown critical extension or is not of \
             X.509 version 3; issue a new one with a subjectAltName",
        )),
    }
}

/// Reads the certificates of authorities.
pub fn authorities(path: &Path) -> Result<RootCertStore, CertificateError> {
    let mut authorities = RootCertStore::empty();
    for certificate in certificates(path)? {
        let damaged = |_| unusable(path, "a certificate in it is damaged; copy the file again");
        authorities.add(certificate).map_err(damaged)?;
    }
    Ok(authorities)
}

/// Reads one certificate or more.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let bytes = read(path)?;
    let found = CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>();
    match found.map_err(|_| incomplete(path))? {
        found if !found.is_empty() => Ok(found),
        _ if is_der(&bytes) => Err(binary(path, "x509")),
        _ => Err(CertificateError::Content { path: path.to_owned(), wanted: "certificate" }),
    }
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    let bytes = read(path)?;
    let text = String::from_utf8_lossy(&bytes);
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        let reason = "the key is encrypted with a password; decrypt it with `openssl pkey -in FILE \
                      -out key.pem`";
        return Err(unusable(path, reason));
    }
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| match error {
        pem::Error::NoItemsFound if is_der(&bytes) => binary(path, "pkey"),
        pem::Error::NoItemsFound => {
            CertificateError::Content { path: path.to_owned(), wanted: "unencrypted private key" }
        }
        _ => incomplete(path),
    })
}

fn read(path: &Path) -> Result<Vec<u8>, CertificateError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|source| CertificateError::Read { path: path.to_owned(), source })?;
    Ok(bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&bytes).to_vec())
}

fn is_der(bytes: &[u8]) -> bool {
    bytes.first() == Some(&DER_SEQUENCE) && bytes.contains(&0x02)
}

fn binary(path: &Path, command: &str) -> CertificateError {
    let reason = format!(
        "it is in DER form instead of PEM; convert it with `openssl {command} -inform der -in FILE \
         -out FILE.pem`, or with `openssl pkcs12` if it is a .p12 or .pfx file"
    );
    unusable(path, reason)
}

fn incomplete(path: &Path) -> CertificateError {
    unusable(path, "its PEM text is incomplete or damaged; copy the file again")
}

fn unusable(path: &Path, reason: impl Into<String>) -> CertificateError {
    CertificateError::Unusable { path: path.to_owned(), reason: reason.into() }
}
