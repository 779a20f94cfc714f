//! Copies the bytes of a connection in both directions, and passes its end on.

use crate::host::handshake::Stream;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::timeout;

/// Bytes of the buffer for each direction of a connection.
const BUFFER_BYTES: usize = 32 << 10;
/// How long a client can read after the server has ended its connection.
pub const LINGER: Duration = Duration::from_secs(1);

/// Copies until the server ends the connection. So its limits for silent clients apply here too.
/// `at_end` is told whether the client's side has ended with a reset, before the server notices. It
/// returns false if the server has to get a reset in place of an orderly end. `parts` ends the
/// client's direction early.
pub async fn copy_both(
    client: Stream,
    server: Stream,
    at_end: impl Fn(bool) -> bool,
    parts: impl Future<Output = ()>,
) -> io::Result<()> {
    let (client, server) = (tokio::io::split(client), tokio::io::split(server));
    let mut requests = pin!(copy(client.0, server.1, at_end, parts));
    let mut replies = pin!(copy(server.0, client.1, |_| true, pending()));
    tokio::select! {
        sent = &mut requests => match sent {
            Ok(true) => replies.await,
            Ok(false) => Ok(true),
            // The server may have said why it has closed the connection.
            Err(_) => timeout(LINGER, replies).await?,
        },
        // Closing a socket with unread requests would destroy the last replies.
        _ = &mut replies => timeout(LINGER, requests).await?,
    }
    .map(drop)
}

/// Copies one direction. Returns whether it has passed the end on.
async fn copy(
    from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    at_end: impl Fn(bool) -> bool,
    parts: impl Future<Output = ()>,
) -> io::Result<bool> {
    let (mut from, mut parts) = (BufReader::with_capacity(BUFFER_BYTES, from), pin!(parts));
    loop {
        let read = tokio::select! {
            biased;
            () = &mut parts => {
                to.shutdown().await?;
                return tokio::io::copy(&mut from, &mut tokio::io::sink()).await.map(|_| true);
            }
            read = from.fill_buf() => read,
        };
        match read {
            Ok(bytes) if !bytes.is_empty() => {
                let length = bytes.len();
                to.write_all(bytes).await?;
                to.flush().await?;
                from.consume(length);
            }
            ref end if !at_end(end.is_err()) => return Ok(false),
            end => return end.map(drop).and(to.shutdown().await).map(|()| true),
        }
    }
}
