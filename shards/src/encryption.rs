//! TLS: the certificates of a plane, and the encryption of single connections.

use crate::world::Outgoing;
use ringway_tls::{Peer, authorities, explain, identity};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection};
use std::io::{IoSlice, Read, Write};
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::{SystemTime, UNIX_EPOCH};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

pub use ringway_tls::CertificateError;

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

/// The certificates of a plane. They can be loaded again while it serves; connections keep those
/// with which they began.
#[derive(Clone, Debug)]
pub struct Certificates {
    files: Arc<CertificateFiles>,
    /// Shards look here once for each new connection.
    loaded: Arc<RwLock<Loaded>>,
}

/// One version of the files.
#[derive(Debug)]
struct Loaded {
    configuration: Arc<ServerConfig>,
    /// The server's own certificate.
    certificate: CertificateDer<'static>,
}

impl Certificates {
    /// Reads and checks the files.
    pub fn read(files: CertificateFiles) -> Result<Self, CertificateError> {
        let loaded = Arc::new(RwLock::new(load(&files)?));
        Ok(Self { files: Arc::new(files), loaded })
    }

    /// Reads the files again, for connections that begin from now on. After an error the earlier
    /// certificates stay in use.
    pub fn reload(&self) -> Result<(), CertificateError> {
        let loaded = load(&self.files)?;
        *self.loaded.write().unwrap_or_else(PoisonError::into_inner) = loaded;
        Ok(())
    }

    /// Returns the configuration with which connections begin now.
    pub fn current(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.loaded().configuration)
    }

    /// Returns a sentence with a remedy if clients refuse the server's certificate at this time,
    /// whichever authorities they trust.
    pub fn flaw(&self, now: SystemTime) -> Option<String> {
        let bytes = self.loaded().certificate.clone();
        let (_, certificate) = X509Certificate::from_der(&bytes).ok()?;
        let now = i64::try_from(now.duration_since(UNIX_EPOCH).ok()?.as_secs()).ok()?;
        let (first, last) = (certificate.validity().not_before, certificate.validity().not_after);
        let purposes = certificate.extended_key_usage().ok().flatten();
        let flaw = if now > last.timestamp() {
            format!("has expired at {last}; renew it, or correct the clock of this host")
        } else if now < first.timestamp() {
            format!("is not yet valid; wait until {first}, or correct the clock of this host")
        } else if certificate.is_ca() {
            "is that of an authority (CA:TRUE); make one with `ringway cert dev`, or add `-addext \
             basicConstraints=critical,CA:FALSE` to `openssl req -x509`"
                .to_owned()
        } else if purposes.is_some_and(|purposes| !purposes.value.server_auth) {
            "is not for servers; issue one whose extendedKeyUsage has serverAuth".to_owned()
        } else if matches!(certificate.subject_alternative_name(), Ok(None)) {
            "names no host; issue one with a subjectAltName".to_owned()
        } else {
            return None;
        };
        let path = self.files.certificate.display();
        Some(format!("clients will refuse the certificate {path}, which {flaw}"))
    }

    fn loaded(&self) -> RwLockReadGuard<'_, Loaded> {
        self.loaded.read().unwrap_or_else(PoisonError::into_inner)
    }
}

fn load(files: &CertificateFiles) -> Result<Loaded, CertificateError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let identity = identity(&files.certificate, &files.key, &provider)?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers for both versions");
    let builder = match &files.clients {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let authorities = Arc::new(authorities(path)?);
            let clients = WebPkiClientVerifier::builder_with_provider(authorities, provider);
            builder.with_client_cert_verifier(clients.build().expect("there is an authority"))
        }
    };
    let certificate = identity.cert[0].clone();
    let mut configuration = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    configuration.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok(Loaded { configuration: Arc::new(configuration), certificate })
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
                explain(&error, Peer::Client)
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
