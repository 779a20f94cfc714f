//! The encryption of one connection. Records are decrypted in the buffer that has received them;
//! only a record that is split between two receives is copied first.

use ringway_protocol::copy;
use ringway_tls::{Peer, explain};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::Certificates;
use crate::world::Outgoing;

/// Bytes before the content of a record. The last two are its length.
const RECORD_HEADER_BYTES: usize = 5;
/// Bytes that are kept until they can be decrypted: the longest handshake message that rustls
/// accepts, and one more record.
const INCOMPLETE_BYTES_MAX: usize = 96 << 10;

/// The encryption of one connection.
pub(crate) struct Encryption {
    session: UnbufferedServerConnection,
    /// Received bytes of an incomplete record or handshake message.
    incomplete: Vec<u8>,
    /// Records of TLS itself that have to be sent.
    unsent: Vec<u8>,
    /// Why the encryption has failed.
    failure: Option<String>,
    /// Whether the peer has said that it sends no more.
    peer_has_ended: bool,
    /// Whether the peer was told that the server sends no more, or why the encryption has failed.
    has_ended: bool,
}

impl Encryption {
    pub fn begin(certificates: &Certificates) -> Self {
        let session = UnbufferedServerConnection::new(certificates.current());
        let session = session.expect("the configuration has no limit that could be wrong");
        let (incomplete, unsent, failure) = Default::default();
        Self { session, incomplete, unsent, failure, peer_has_ended: false, has_ended: false }
    }

    /// Decrypts received bytes, which this overwrites, and appends them to `plain`. Returns true
    /// when the peer says that it sends no more. After a failure, each call fails.
    pub fn decrypt(&mut self, received: &mut [u8], plain: &mut Vec<u8>) -> Result<bool, String> {
        if self.peer_has_ended {
            return Ok(false);
        }
        if self.failure.is_none()
            && let Err(reason) = self.feed(received, plain)
        {
            self.fail(reason);
        }
        self.failure.clone().map_or(Ok(self.peer_has_ended), Err)
    }

    fn feed(&mut self, mut received: &mut [u8], plain: &mut Vec<u8>) -> Result<(), String> {
        let mut kept = std::mem::take(&mut self.incomplete);
        while !kept.is_empty() && !received.is_empty() {
            let (first, rest) = received.split_at_mut(lacking(&kept).min(received.len()));
            copy::append(&mut kept, first);
            let used = self.read_records(&mut kept, plain)?;
            kept.drain(..used);
            received = rest;
        }
        if !received.is_empty() {
            let used = self.read_records(received, plain)?;
            copy::append(&mut kept, &received[used..]);
        }
        if kept.len() > INCOMPLETE_BYTES_MAX {
            return Err("a message of the client's handshake is too long".to_owned());
        }
        // An idle connection keeps no memory.
        if !kept.is_empty() {
            self.incomplete = kept;
        }
        Ok(())
    }

    /// Handles all complete records. Returns how many bytes are not needed any more.
    fn read_records(&mut self, bytes: &mut [u8], plain: &mut Vec<u8>) -> Result<usize, String> {
        let (mut used, in_words) = (0, |error| explain(&error, Peer::Client));
        loop {
            let UnbufferedStatus { discard, state } =
                self.session.process_tls_records(&mut bytes[used..]);
            used += discard;
            match state.map_err(in_words)? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record().transpose().map_err(in_words)? {
                        copy::append(plain, record.payload);
                        used += record.discard;
                    }
                }
                ConnectionState::EncodeTlsData(record) => encode(record, &mut self.unsent),
                ConnectionState::TransmitTlsData(records) => records.done(),
                ConnectionState::PeerClosed => self.peer_has_ended = true,
                _ => return Ok(used),
            }
        }
    }

    /// Ends the encryption. Only the alert with the reason is still sent.
    #[cold]
    fn fail(&mut self, reason: String) {
        (self.failure, self.has_ended) = (Some(reason), true);
        while self.session.wants_write()
            && let Ok(ConnectionState::EncodeTlsData(record)) =
                self.session.process_tls_records(&mut []).state
        {
            encode(record, &mut self.unsent);
        }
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

    /// Whether the handshake is over, and no record has begun to arrive.
    pub fn is_idle(&self) -> bool {
        !self.session.is_handshaking() && self.incomplete.is_empty()
    }

    /// Whether there are bytes to send, for example of the handshake.
    #[inline]
    pub fn has_to_send(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Replaces bytes by what to send for them. Before the end of the handshake and after a failure
    /// they are dropped. `spare` is memory for the result.
    pub fn encrypt(&mut self, outgoing: &mut Outgoing, spare: &mut Vec<u8>) {
        spare.clear();
        spare.append(&mut self.unsent);
        for slice in outgoing.slices() {
            self.write(spare, |traffic, room| traffic.encrypt(slice, room));
        }
        spare.extend(std::mem::take(&mut self.unsent));
        outgoing.clear();
        std::mem::swap(&mut outgoing.bytes, spare);
    }

    /// Tells the peer that the server sends no more.
    pub fn end(&mut self) {
        let mut unsent = std::mem::take(&mut self.unsent);
        self.write(&mut unsent, |traffic, room| traffic.queue_close_notify(room));
        (self.unsent, self.has_ended) = (unsent, true);
    }

    /// Whether nothing is sent after what [`Encryption::encrypt`] has returned.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Appends the records that `write` makes, if the connection can send any.
    fn write(
        &mut self,
        out: &mut Vec<u8>,
        write: impl Fn(&mut Traffic<'_>, &mut [u8]) -> Result<usize, EncryptError>,
    ) {
        if self.has_ended {
            return;
        }
        let state = self.session.process_tls_records(&mut self.incomplete).state;
        let Ok(ConnectionState::WriteTraffic(mut traffic)) = state else { return };
        let start = out.len();
        // The first attempt finds the size. It can grow once more if the keys are renewed.
        let error = loop {
            match write(&mut traffic, &mut out[start..]) {
                Ok(written) => return out.truncate(start + written),
                Err(EncryptError::InsufficientSize(it)) => out.resize(start + it.required_size, 0),
                Err(error) => break error,
            }
        };
        out.truncate(start);
        self.fail(error.to_string());
    }
}

type Traffic<'a> = WriteTraffic<'a, ServerConnectionData>;

impl std::fmt::Debug for Encryption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encryption").field("failure", &self.failure).finish_non_exhaustive()
    }
}

/// Returns how many bytes complete the first record or its header. If that record is complete, it
/// is a part of a handshake message, which can need any number.
fn lacking(kept: &[u8]) -> usize {
    let length =
        kept.get(3..RECORD_HEADER_BYTES).map_or(0, |it| u16::from_be_bytes([it[0], it[1]]));
    match (RECORD_HEADER_BYTES + usize::from(length)).saturating_sub(kept.len()) {
        0 => usize::MAX,
        lacking => lacking,
    }
}

fn encode(mut record: EncodeTlsData<'_, ServerConnectionData>, out: &mut Vec<u8>) {
    let start = out.len();
    while let Err(EncodeError::InsufficientSize(it)) = record.encode(&mut out[start..]) {
        out.resize(start + it.required_size, 0);
    }
}
