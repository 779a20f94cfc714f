//! The beginning of a connection between hosts: both prove that they know the secret.
//!
//! 1. Each side sends `RWCL`, the version 1, the [`Purpose`], and 1 if it uses TLS.
//! 2. With TLS, the handshake of version 1.3 follows.
//! 3. Each side sends 32 random bytes.
//! 4. The caller sends an HMAC-SHA256 of its side, both random values, and a value that TLS derives
//!    from the keys of this connection (RFC 9266). If it is right, the other side sends its own.
//!
//! A host in the middle would have other keys on each side, so it cannot pass the proofs on. This
//! is why the name and the authority of the certificate do not matter. They would not suffice
//! either: clients often have certificates of the same authority.

use super::names::Names;
use crate::limits::HANDSHAKE;
use crate::wire::OTHER_SECRET;
use aws_lc_rs::hmac;
use ringway_shards::encryption::Certificates;
use ringway_shards::users::{is_same, random};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::version::TLS13;
use rustls::{
    ClientConfig, ConnectionCommon, DigitallySignedStruct, ServerConfig, SignatureScheme,
};
use socket2::{SockRef, TcpKeepalive};
use std::io::{self, Error};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

const MAGIC: [u8; 5] = *b"RWCL\x01";
/// Marks the purpose of a connection between nodes of a further group.
const GROUP_FLAG: u8 = 1 << 7;
/// Silence after which the kernel probes the other host.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// A connection, encrypted or not.
pub type Stream = Box<dyn Duplex>;

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// What a connection carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Messages from one node of this Raft group to another.
    Node(u8),
    /// The bytes of a client.
    Tunnel,
    /// What the shards of one host have for those of another.
    Handoffs,
}

impl Purpose {
    fn encode(self) -> u8 {
        match self {
            Self::Node(0) => 0,
            Self::Tunnel => 1,
            Self::Handoffs => 2,
            Self::Node(group) => GROUP_FLAG | group,
        }
    }
}

/// How the hosts of a cluster find and recognize each other.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The secret, and the earlier one while hosts are changing to it.
    keys: Arc<[hmac::Key]>,
    certificates: Option<Certificates>,
    pub(super) names: Names,
}

impl Credentials {
    /// With certificates, all connections between hosts are encrypted.
    pub fn new(secret: &[u8], certificates: Option<Certificates>) -> Self {
        // The first use seeds the generator, which takes too long for a handshake on a busy host.
        random().ok();
        Self {
            keys: [hmac::Key::new(hmac::HMAC_SHA256, secret)].into(),
            certificates,
            names: Names::default(),
        }
    }

    /// Also recognizes hosts that have this secret, and uses it for those that know no other.
    #[must_use]
    pub fn with_earlier(self, secret: &[u8]) -> Self {
        let earlier = hmac::Key::new(hmac::HMAC_SHA256, secret);
        Self { keys: [self.keys[0].clone(), earlier].into(), ..self }
    }

    /// Connects to a host. The connection ends if that confirms no bytes for `unconfirmed`.
    pub(super) async fn connect(
        &self,
        address: &str,
        purpose: Purpose,
        unconfirmed: Option<Duration>,
    ) -> io::Result<Stream> {
        // Name servers may take longer than a handshake.
        let found = self.names.find(address).await?;
        self.connect_to_any(&found, purpose, unconfirmed).await
    }

    /// Tries the IP addresses of a host in turn.
    pub(super) async fn connect_to_any(
        &self,
        addresses: &[SocketAddr],
        purpose: Purpose,
        unconfirmed: Option<Duration>,
    ) -> io::Result<Stream> {
        let mut error = Error::other("the name has no address");
        for (place, address) in addresses.iter().enumerate() {
            let mut outcome = self.connect_to(*address, purpose, unconfirmed, &self.keys[0]).await;
            if let Some(earlier) = self.keys.get(1)
                && outcome.as_ref().is_err_and(|error| error.to_string() == OTHER_SECRET)
            {
                outcome = self.connect_to(*address, purpose, unconfirmed, earlier).await;
            }
            match outcome {
                Ok(stream) => return Ok(stream),
                // The reason of a host says more than that nothing listens at another address.
                Err(next) if place > 0 && next.raw_os_error().is_some() => {}
                Err(next) => error = next,
            }
        }
        Err(error)
    }

    async fn connect_to(
        &self,
        address: SocketAddr,
        purpose: Purpose,
        unconfirmed: Option<Duration>,
        key: &hmac::Key,
    ) -> io::Result<Stream> {
        in_time(async {
            let mut socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            SockRef::from(&socket).set_tcp_user_timeout(unconfirmed)?;
            SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
            if purpose == Purpose::Tunnel {
                // Also the end of this process then resets the tunnel.
                SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
            }
            self.greet(&mut socket, purpose).await?;
            let Some(certificates) = &self.certificates else {
                return self.prove(Box::new(socket), [0; 32], Some(key)).await;
            };
            let provider = certificates.current().crypto_provider().clone();
            let config = ClientConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&[&TLS13])
                .map_err(Error::other)?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyCertificate(provider)))
                .with_no_client_auth();
            let name = socket.peer_addr()?.ip().into();
            let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await?;
            let binding = binding(stream.get_ref().1)?;
            self.prove(Box::new(stream), binding, Some(key)).await
        })
        .await
    }

    /// Exchanges the first bytes. Returns the purpose that the other side names.
    pub(super) async fn greet(&self, socket: &mut TcpStream, own: Purpose) -> io::Result<Purpose> {
        let has_tls = u8::from(self.certificates.is_some());
        socket.write_all(&[&MAGIC[..], &[own.encode(), has_tls]].concat()).await?;
        let mut greeting = [0; 7];
        in_time(socket.read_exact(&mut greeting)).await?;
        match greeting {
            [magic @ .., _, _] if magic != MAGIC => {
                Err(Error::other("this is not the port of a host's --cluster-listen"))
            }
            [.., tls] if tls != has_tls => {
                Err(Error::other("only one of the hosts uses TLS: give all or none --cert"))
            }
            [.., 0, _] => Ok(Purpose::Node(0)),
            [.., 1, _] => Ok(Purpose::Tunnel),
            [.., 2, _] => Ok(Purpose::Handoffs),
            [.., group, _] if group > GROUP_FLAG => Ok(Purpose::Node(group - GROUP_FLAG)),
            _ => Err(Error::other("the purpose of the connection is unknown")),
        }
    }

    /// Continues with a caller that has greeted.
    pub(super) async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        in_time(async {
            let Some(of_clients) = self.certificates.as_ref().map(Certificates::current) else {
                return self.prove(Box::new(socket), [0; 32], None).await;
            };
            let config = ServerConfig::builder_with_provider(of_clients.crypto_provider().clone())
                .with_protocol_versions(&[&TLS13])
                .map_err(Error::other)?
                .with_no_client_auth()
                .with_cert_resolver(of_clients.cert_resolver.clone());
            let stream = TlsAcceptor::from(Arc::new(config)).accept(socket).await?;
            let binding = binding(stream.get_ref().1)?;
            self.prove(Box::new(stream), binding, None).await
        })
        .await
    }

    /// A caller proves one key. The other side answers with the same one, if it has it.
    async fn prove(
        &self,
        mut stream: Stream,
        binding: [u8; 32],
        of_caller: Option<&hmac::Key>,
    ) -> io::Result<Stream> {
        let (own, mut other, mut given) = (random().map_err(Error::other)?, [0; 32], [0; 32]);
        send(&mut stream, &own).await?;
        stream.read_exact(&mut other).await?;
        let calls = of_caller.is_some();
        let values = if calls { [own, other, binding] } else { [other, own, binding] }.concat();
        let proof =
            |key: &hmac::Key, side: bool| hmac::sign(key, &[&[u8::from(side)], &*values].concat());
        if let Some(key) = of_caller {
            send(&mut stream, proof(key, true).as_ref()).await?;
        }
        stream.read_exact(&mut given).await?;
        let keys = of_caller.map_or(&self.keys[..], std::slice::from_ref);
        let shared = keys.iter().find(|key| is_same(&given, proof(key, !calls).as_ref()));
        if !calls {
            let answer = shared.map(|key| proof(key, false));
            send(&mut stream, answer.as_ref().map_or(&[0; 32][..], AsRef::as_ref)).await?;
        }
        shared.map(|_| stream).ok_or_else(|| Error::other(OTHER_SECRET))
    }
}

/// Sends bytes now. TLS would keep some of them otherwise.
pub async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Fails if a step of a handshake takes too long.
pub async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| Error::other(format!("no answer within {HANDSHAKE:?}"));
    tokio::time::timeout(HANDSHAKE, step).await.map_err(late)?
}

fn binding<T>(connection: &ConnectionCommon<T>) -> io::Result<[u8; 32]> {
    connection
        .export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None)
        .map_err(Error::other)
}

/// Only verifies that the other host has the key of its certificate.
#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
