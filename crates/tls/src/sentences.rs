//! Says why a handshake has failed, and what to change. rustls only has the names of its values for
//! most causes.

use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error};

/// The last second that has a date with four digits.
const SECONDS_MAX: u64 = 253_402_300_799;

/// The other end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Peer {
    /// This end is a client.
    Server,
    /// This end is the server.
    Client,
}

impl Peer {
    /// What sentences call the peer, and this end.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Server => ("the server", "this client"),
            Self::Client => ("the client", "this server"),
        }
    }
}

/// Returns the cause of an error and its remedy, separated by a semicolon.
pub fn explain(error: &Error, peer: Peer) -> String {
    let (other, _) = peer.names();
    match error {
        Error::InvalidCertificate(error) => {
            format!("the certificate of {other} {}", fault(error, peer))
        }
        Error::AlertReceived(alert) => refusal(*alert, peer),
        Error::NoCertificatesPresented => {
            format!("{other} has shown no certificate; give it one with --cert and --key")
        }
        Error::PeerIncompatible(_) => incompatible(other),
        Error::NoApplicationProtocol => {
            format!("{other} asks for an unknown application protocol; use h2, http/1.1 or none")
        }
        error => error.to_string(),
    }
}

/// What this end has found wrong with the peer's certificate.
fn fault(error: &CertificateError, peer: Peer) -> String {
    use CertificateError::*;
    let (flag, purpose) = match peer {
        Peer::Server => ("--ca (the option `ca`)", "serverAuth"),
        Peer::Client => ("--client-ca", "clientAuth"),
    };
    match error {
        ExpiredContext { time, not_after } => format!(
            "has expired at {}; renew it, or correct the clock of this host, which says {}",
            date(*not_after),
            date(*time)
        ),
        NotValidYetContext { time, not_before } => format!(
            "is not yet valid; wait until {}, or correct the clock of this host, which says {}",
            date(*not_before),
            date(*time)
        ),
        Expired | NotValidYet => "ends before it begins to be valid; issue a new one".to_owned(),
        NotValidForNameContext { expected, presented } => {
            let expected = expected.to_str();
            let names: Vec<_> = presented.iter().map(|name| plain_name(name)).collect();
            match names.is_empty() {
                true => format!(
                    "is not valid for name {expected}, since it has no subjectAltName and a common \
                     name does not count; issue one with this name as its subjectAltName"
                ),
                false => format!(
                    "is not valid for name {expected}, only for {}; connect to one of these, or \
                     issue a certificate with this name",
                    names.join(", ")
                ),
            }
        }
        UnknownIssuer => format!(
            "is from an unknown authority; name the file of that authority with {flag}, and put \
             intermediate certificates into the file of the certificate"
        ),
        BadSignature => format!(
            "is not signed by the trusted authority of that name, or is used with another key; \
             name the current file of its authority with {flag}"
        ),
        InvalidPurpose | InvalidPurposeContext { .. } => {
            format!("is for another purpose; issue one whose extendedKeyUsage has {purpose}")
        }
        UnsupportedSignatureAlgorithmContext { .. }
        | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is signed with a weak or unknown algorithm; sign it with SHA-256 or better".to_owned()
        }
        Other(other) => rare_fault(other.0.downcast_ref()).to_owned(),
        _ => rare_fault(None).to_owned(),
    }
}

fn rare_fault(error: Option<&webpki::Error>) -> &'static str {
    use webpki::Error::*;
    match error {
        Some(CaUsedAsEndEntity) => {
            "is that of an authority (CA:TRUE), which may only sign others; make one with `ringway \
             cert dev`, or add `-addext basicConstraints=critical,CA:FALSE` to `openssl req -x509`"
        }
        Some(EndEntityUsedAsCa | PathLenConstraintViolated | NameConstraintViolation) => {
            "is signed by a certificate that may not issue it; get one from an authority that may"
        }
        Some(UnsupportedCertVersion) => {
            "is not of X.509 version 3; issue one with extensions, such as a subjectAltName"
        }
        _ => {
            "is damaged or has an extension that is not supported; look at it with `openssl x509 \
             -text`, and issue a new one"
        }
    }
}

/// What the peer has found wrong with this end.
fn refusal(alert: AlertDescription, peer: Peer) -> String {
    use AlertDescription::*;
    let (other, own) = peer.names();
    let why = match (alert, peer) {
        (CertificateRequired, _) => {
            return format!(
                "{other} requires a client certificate; name one with --cert and --key (the \
                 options `cert` and `key`)"
            );
        }
        (HandshakeFailure | ProtocolVersion | InsufficientSecurity, _) => {
            return incompatible(other);
        }
        (UnknownCA | DecryptError, Peer::Server) => {
            "it is from an unknown authority; use one of an authority in the server's --client-ca"
        }
        (UnknownCA | DecryptError, Peer::Client) => {
            "it is from an unknown authority; give the client the file of the authority, and put \
             intermediate certificates into the file of --cert"
        }
        (CertificateExpired, _) => {
            "it has expired or is not yet valid; renew it, or correct the clocks of both hosts"
        }
        (UnsupportedCertificate, _) => {
            "it is for another purpose; a server needs the extendedKeyUsage serverAuth, and a \
             client clientAuth"
        }
        (BadCertificate | CertificateUnknown | CertificateRevoked, Peer::Server) => {
            "it may be that of an authority, or damaged; the server's --log info says more"
        }
        (BadCertificate | CertificateUnknown | CertificateRevoked, Peer::Client) => {
            "it may lack the name to which the client connects; the client's error says more"
        }
        _ => return format!("{other} has ended TLS with alert {}; see its log", u8::from(alert)),
    };
    format!("{other} refuses the certificate of {own}: {why}")
}

fn incompatible(other: &str) -> String {
    format!("there is no version or cipher in common with {other}; allow TLS 1.2 or 1.3 there")
}

fn date(time: UnixTime) -> impl std::fmt::Display {
    let seconds = time.as_secs().min(SECONDS_MAX);
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds))
}

/// Makes `a` of `DnsName("a")`. The peer has chosen the name, so control characters are escaped.
fn plain_name(name: &str) -> String {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"').escape_debug().to_string()
}
