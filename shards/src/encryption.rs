//! TLS: the certificates of a plane, and the encryption of single connections.

mod session;

use ringway_tls::{authorities, identity};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::{SystemTime, UNIX_EPOCH};
use x509_parser::prelude::{FromDer, X509Certificate};

pub(crate) use self::session::Encryption;
pub use ringway_tls::CertificateError;

/// The protocols between which clients may choose in the handshake. One that names none speaks what
/// its first bytes show.
const PROTOCOLS: [&[u8]; 3] = [b"h2", b"http/1.1", b"http/1.0"];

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
