//! TLS for the sockets of both clients.

use std::io::{self, IoSlice, Read, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::ClientConnection;

use super::certificates::{configuration, explained, failure, server_name};
use crate::options::Tls;

/// Bytes that are read from a socket at a time.
const RECEIVED_BYTES: usize = 32 << 10;

/// The encryption of one connection. One thread reads, and any number write.
#[derive(Debug)]
pub(crate) struct Encryption(Mutex<Inner>);

#[derive(Debug)]
struct Inner {
    session: ClientConnection,
    /// Received bytes, of which those in `begin..end` are not decrypted yet.
    received: Vec<u8>,
    begin: usize,
    end: usize,
    /// Whether the first byte of the next write is encrypted already: see [`Inner::write`].
    repeats: bool,
}

impl Encryption {
    /// Reads the files of `tls`, so that each connection uses their current content.
    pub fn new(tls: &Tls, address: &str) -> io::Result<Self> {
        let (configuration, name) = (configuration(tls)?, server_name(tls, address)?);
        let session = ClientConnection::new(Arc::new(configuration), name);
        let session = session.map_err(|error| failure(&error))?;
        let received = vec![0; RECEIVED_BYTES];
        Ok(Self(Mutex::new(Inner { session, received, begin: 0, end: 0, repeats: false })))
    }

    /// Waits for the end of the handshake, over a socket that blocks.
    pub fn shake_hands(&self, socket: &mut (impl Read + Write)) -> io::Result<()> {
        let session = &mut self.inner().session;
        while session.is_handshaking() {
            session.complete_io(socket).map_err(explained)?;
        }
        Ok(())
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    /// Reads until there is no more room, or the socket has no more bytes. Callers take a read that
    /// leaves room for the last one before they wait.
    fn read(&mut self, socket: &mut (impl Read + Write), into: &mut [u8]) -> io::Result<usize> {
        let mut count = 0;
        loop {
            match self.session.reader().read(&mut into[count..]) {
                Ok(0) => return Ok(count),
                Ok(more) => count += more,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            let has_read_all = self.begin == self.end && self.end < self.received.len();
            if count == into.len() || count > 0 && has_read_all {
                return Ok(count);
            }
            if self.begin == self.end {
                (self.begin, self.end) = (0, 0);
                match socket.read(&mut self.received) {
                    Ok(0) => return Ok(count),
                    Ok(received) => self.end = received,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock && count > 0 => {
                        return Ok(count);
                    }
                    Err(error) => return Err(error),
                }
            }
            self.begin += self.session.read_tls(&mut &self.received[self.begin..self.end])?;
            let processed = self.session.process_new_packets();
            // What the handshake or a failure has to say. If the socket is full, the next write
            // sends it.
            let _ = self.flush(socket);
            processed.map_err(|error| failure(&error))?;
        }
    }

    /// Encrypts and writes until the socket is full. If it does not take all that was encrypted,
    /// this returns one byte less, so that the caller writes again, beginning with that byte.
    fn write(&mut self, socket: &mut impl Write, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush(socket)?;
        let mut count = usize::from(std::mem::take(&mut self.repeats));
        let mut pieces: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        let mut rest = &mut pieces[..];
        IoSlice::advance_slices(&mut rest, count);
        loop {
            let encrypted = self.session.writer().write_vectored(rest)?;
            IoSlice::advance_slices(&mut rest, encrypted);
            count += encrypted;
            match self.flush(socket) {
                Ok(()) if rest.is_empty() || encrypted == 0 => return Ok(count),
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && count > 0 => {
                    self.repeats = true;
                    return if count == 1 { Err(error) } else { Ok(count - 1) };
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn flush(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.session.wants_write() {
            self.session.write_tls(socket)?;
        }
        Ok(())
    }
}

/// A socket as the protocol sees it: its bytes are plain, also if the connection is encrypted.
pub(crate) struct Wire<'e, S> {
    pub socket: S,
    pub encryption: Option<&'e Encryption>,
}

impl<S: Read + Write> Read for Wire<'_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.encryption {
            None => self.socket.read(buffer),
            Some(encryption) => encryption.inner().read(&mut self.socket, buffer),
        }
    }

    fn read_vectored(&mut self, buffers: &mut [io::IoSliceMut<'_>]) -> io::Result<usize> {
        match self.encryption {
            None => self.socket.read_vectored(buffers),
            Some(_) => {
                let first = buffers.iter_mut().find(|buffer| !buffer.is_empty());
                first.map_or(Ok(0), |buffer| self.read(buffer))
            }
        }
    }
}

impl<S: Write> Write for Wire<'_, S> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        match self.encryption {
            None => self.socket.write(buffer),
            Some(encryption) => encryption.inner().write(&mut self.socket, &[IoSlice::new(buffer)]),
        }
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.encryption {
            None => self.socket.write_vectored(pieces),
            Some(encryption) => encryption.inner().write(&mut self.socket, pieces),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}
