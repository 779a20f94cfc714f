//! Connections for gRPC. tonic's own TLS would read the certificates only once, and has no
//! sentences for its errors.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Endpoint, Uri};

use crate::options::Tls;
use crate::wire::certificates::{configuration, explained, server_name};

/// How connections to one host are made.
pub(super) struct Host {
    pub endpoint: Endpoint,
    pub encrypted: Option<Connector>,
}

impl Host {
    pub async fn connect(&self) -> Result<Channel, tonic::transport::Error> {
        match self.encrypted.clone() {
            Some(connector) => self.endpoint.connect_with_connector(connector).await,
            None => self.endpoint.connect().await,
        }
    }

    /// Returns a channel that connects when it is used.
    pub fn connect_lazy(&self) -> Channel {
        match self.encrypted.clone() {
            Some(connector) => self.endpoint.connect_with_connector_lazy(connector),
            None => self.endpoint.connect_lazy(),
        }
    }
}

/// Makes encrypted connections, each with the current content of the files.
#[derive(Clone)]
pub(super) struct Connector {
    pub address: String,
    pub tls: Tls,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { address, tls } = self.clone();
        Box::pin(async move {
            let (mut configuration, name) = (configuration(&tls)?, server_name(&tls, &address)?);
            configuration.alpn_protocols = vec![b"h2".to_vec()];
            let socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            let stream = TlsConnector::from(Arc::new(configuration)).connect(name, socket).await;
            Ok(TokioIo::new(Connection(stream.map_err(explained)?)))
        })
    }
}

/// Under TLS 1.3, a server refuses the client's certificate after the handshake. That is an error
/// of a read, which has to be explained before HTTP/2 turns it into text.
pub(super) struct Connection(TlsStream<TcpStream>);

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer).map_err(explained)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
