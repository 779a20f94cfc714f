//! TLS: the certificates of a plane, and the encryption of single connections.

use crate::world::Outgoing;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use std::io::{self, IoSlice, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The protocols between which clients may choose in the handshake. One that names none speaks what
/// its first bytes show.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The files with which a plane proves its identity, in PEM form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateFiles {
    /// The certificate of the server, and those between it and its authority.
    pub certificate: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// Certificates of authorities. If there is such a file, clients need a certificate from one of
    /// these authorities.
    pub clients: Option<PathBuf>,
}

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// A file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file has other content.
    #[error("{} has no {wanted} in PEM form", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What it should contain.
        wanted: &'static str,
    },
    /// The certificate, its key and the authorities make no sense together.
    #[error("{} cannot be used: {reason}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
}

/// The certificates of a plane. They can be loaded again while it serves; connections keep those
/// with which they began.
#[derive(Clone, Debug)]
pub struct Certificates {
    files: Arc<CertificateFiles>,
    /// Shards look here once for each new connection.
    current: Arc<RwLock<Arc<ServerConfig>>>,
}

impl Certificates {
    /// Reads and checks the files.
    pub fn read(files: CertificateFiles) -> Result<Self, CertificateError> {
        let current = Arc::new(RwLock::new(Arc::new(configuration(&files)?)));
        Ok(Self { files: Arc::new(files), current })
    }

    /// Reads the files again, for connections that begin from now on. After an error the earlier
    /// certificates stay in use.
    pub fn reload(&self) -> Result<(), CertificateError> {
        let configuration = Arc::new(configuration(&self.files)?);
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = configuration;
        Ok(())
    }

    /// Returns the configuration with which connections begin now.
    pub fn current(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }
}

fn configuration(files: &CertificateFiles) -> Result<ServerConfig, CertificateError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let chain = certificates(&files.certificate)?;
    let key = PrivateKeyDer::from_pem_file(&files.key)
        .map_err(|error| explain(error, &files.key, "unencrypted private key"))?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers for both versions");
    let builder = match &files.clients {
        None => builder.with_no_client_auth(),
        Some(path) => builder.with_client_cert_verifier(clients_of(path, provider)?),
    };
    let mut configuration = builder.with_single_cert(chain, key).map_err(|error| {
        let reason = match error {
            rustls::Error::InconsistentKeys(_) => {
                format!("it does not belong to the certificate {}", files.certificate.display())
            }
            other => other.to_string(),
        };
        CertificateError::Unusable { path: files.key.clone(), reason }
    })?;
    configuration.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok(configuration)
}

/// Accepts clients with a certificate of these authorities.
fn clients_of(
    path: &Path,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn rustls::server::danger::ClientCertVerifier>, CertificateError> {
    let unusable = |reason| CertificateError::Unusable { path: path.to_owned(), reason };
    let mut authorities = RootCertStore::empty();
    for certificate in certificates(path)? {
        authorities.add(certificate).map_err(|error| unusable(error.to_string()))?;
    }
    WebPkiClientVerifier::builder_with_provider(Arc::new(authorities), provider)
        .build()
        .map_err(|error| unusable(error.to_string()))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let explain = |error| explain(error, path, "certificate");
    let found: Vec<_> = CertificateDer::pem_file_iter(path)
        .map_err(explain)?
        .collect::<Result<_, _>>()
        .map_err(explain)?;
    if found.is_empty() {
        return Err(explain(pem::Error::NoItemsFound));
    }
    Ok(found)
}

fn explain(error: pem::Error, path: &Path, wanted: &'static str) -> CertificateError {
    let path = path.to_owned();
    match error {
        pem::Error::Io(source) if source.kind() != io::ErrorKind::InvalidData => {
            CertificateError::Read { path, source }
        }
        _ => CertificateError::Content { path, wanted },
    }
}

/// The encryption of one connection.
#[derive(Debug)]
pub(crate) struct Encryption {
    session: ServerConnection,
    /// Whether the peer has said that it sends no more.
    peer_has_ended: bool,
    /// Whether the peer was told that the server sends no more, or why the encryption has failed.
    has_ended: bool,
}

impl Encryption {
    pub fn begin(certificates: &Certificates) -> Self {
        let session = ServerConnection::new(certificates.current());
        let mut session = session.expect("the configuration has no limit that could be wrong");
        // The connection limits what is sent and received.
        session.set_buffer_limit(None);
        Self { session, peer_has_ended: false, has_ended: false }
    }

    /// Decrypts received bytes and appends them to `plain`. Returns true when the peer says that it
    /// sends no more.
    pub fn decrypt(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> Result<bool, String> {
        while !received.is_empty() && !self.peer_has_ended {
            self.session.read_tls(&mut received).map_err(|error| error.to_string())?;
            let state = self.session.process_new_packets().map_err(|error| {
                // The reason is among the bytes to send.
                self.has_ended = true;
                error.to_string()
            })?;
            let (start, count) = (plain.len(), state.plaintext_bytes_to_read());
            plain.resize(start + count, 0);
            self.session.reader().read_exact(&mut plain[start..]).expect("it has that many");
            if state.peer_has_closed() {
                self.peer_has_ended = true;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the names in the certificate of the peer: its common name, hosts and addresses of
    /// mail. The certificate was verified in the handshake.
    pub fn peer_names(&self) -> Vec<String> {
        let chain = self.session.peer_certificates().unwrap_or_default();
        let Some((_, certificate)) =
            chain.first().and_then(|first| X509Certificate::from_der(first).ok())
        else {
            return Vec::new();
        };
        let common = certificate.subject().iter_common_name();
        let mut names: Vec<_> =
            common.filter_map(|name| name.as_str().ok().map(str::to_owned)).collect();
        let others = certificate.subject_alternative_name().ok().flatten();
        for name in others.iter().flat_map(|names| &names.value.general_names) {
            if let GeneralName::DNSName(name) | GeneralName::RFC822Name(name) = name {
                names.push((*name).to_owned());
            }
        }
        names
    }

    /// Whether there are bytes to send, for example of the handshake.
    #[inline]
    pub fn has_to_send(&self) -> bool {
        self.session.wants_write()
    }

    /// Replaces bytes by what to send for them. That may be nothing before the end of the handshake
    /// and more than these bytes after it. `spare` is memory for it.
    pub fn encrypt(&mut self, outgoing: &mut Outgoing, spare: &mut Vec<u8>) {
        let slices: Vec<_> = outgoing.slices().map(IoSlice::new).collect();
        // After a failure the bytes are dropped, and only its reason is sent.
        let _ = self.session.writer().write_vectored(&slices);
        drop(slices);
        spare.clear();
        while self.session.wants_write() {
            self.session.write_tls(spare).expect("memory takes all bytes");
        }
        outgoing.clear();
        std::mem::swap(&mut outgoing.bytes, spare);
    }

    /// Tells the peer that the server sends no more.
    pub fn end(&mut self) {
        if !std::mem::replace(&mut self.has_ended, true) {
            self.session.send_close_notify();
        }
    }

    /// Whether nothing is sent after what [`Encryption::encrypt`] has returned.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }
}
