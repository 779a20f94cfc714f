//! An HTTP connection to a collector: directly or through a proxy, with or without TLS.

use std::error::Error;
use std::sync::Arc;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderMap, PROXY_AUTHORIZATION};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use ringway_client::Tls;
use ringway_tls::{Peer, explain};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use super::url::{Origin, Url};

pub type Cause = Box<dyn Error + Send + Sync>;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub struct Connection {
    pub origin: Origin,
    /// The proxy, if it reads the requests. With https it only has a tunnel.
    proxy: Option<Url>,
    sender: SendRequest<Full<Bytes>>,
    /// Reads and writes the socket, and closes it when it is dropped.
    _task: JoinSet<hyper::Result<()>>,
}

impl Connection {
    /// Reads the files of `tls` again, so that renewed certificates are used.
    pub async fn open(origin: &Origin, proxy: Option<&Url>, tls: &Tls) -> Result<Self, Cause> {
        let first = proxy.map_or(origin, |proxy| &proxy.origin);
        let socket = TcpStream::connect((&*first.host, first.port)).await?;
        socket.set_nodelay(true)?;
        let mut stream = encrypt(Box::new(socket), first, tls).await?;
        if let Some(proxy) = proxy.filter(|_| origin.is_https) {
            stream = encrypt(tunnel(stream, proxy, origin).await?, origin, tls).await?;
        }
        Self::over(stream, origin, proxy.filter(|_| !origin.is_https)).await
    }

    async fn over(
        stream: Box<dyn Stream>,
        origin: &Origin,
        proxy: Option<&Url>,
    ) -> Result<Self, Cause> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let mut task = JoinSet::new();
        // Its errors reach the request.
        task.spawn(connection.with_upgrades());
        Ok(Self { origin: origin.clone(), proxy: proxy.cloned(), sender, _task: task })
    }

    pub async fn post(
        &mut self,
        url: &Url,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Incoming>, Cause> {
        headers.entry(HOST).or_insert(self.origin.authority().try_into()?);
        let target = match self.proxy {
            Some(_) => format!("{}{}", self.origin, url.target()),
            None => url.target(),
        };
        self.ask(Method::POST, &target, headers, body).await
    }

    async fn ask(
        &mut self,
        method: Method,
        target: &str,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Incoming>, Cause> {
        if let Some(login) = self.proxy.as_ref().and_then(Url::basic) {
            headers.insert(PROXY_AUTHORIZATION, login);
        }
        let mut request = Request::builder().method(method).uri(target).body(Full::new(body))?;
        *request.headers_mut() = headers;
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }
}

async fn tunnel(
    stream: Box<dyn Stream>,
    proxy: &Url,
    to: &Origin,
) -> Result<Box<dyn Stream>, Cause> {
    let mut connection = Connection::over(stream, &proxy.origin, Some(proxy)).await?;
    let headers = HeaderMap::from_iter([(HOST, to.address().try_into()?)]);
    let response = connection.ask(Method::CONNECT, &to.address(), headers, Bytes::new()).await?;
    if !response.status().is_success() {
        return Err(format!("the proxy refuses a tunnel with {}", response.status()).into());
    }
    Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
}

/// Adds TLS if the server needs it.
async fn encrypt(
    stream: Box<dyn Stream>,
    to: &Origin,
    tls: &Tls,
) -> Result<Box<dyn Stream>, Cause> {
    if !to.is_https {
        return Ok(stream);
    }
    let connector = TlsConnector::from(Arc::new(tls.configuration()?));
    let stream = connector.connect(to.host.clone().try_into()?, stream).await.map_err(|why| {
        let cause = why.get_ref().and_then(|cause| cause.downcast_ref());
        let explained = cause.map(|cause| explain(cause, Peer::Server));
        let why = explained.unwrap_or_else(|| why.to_string());
        // Remedies that name a flag of the commands do not apply here.
        let why = why.split("; name ").next().unwrap_or_default();
        format!(
            "TLS failed: {why}; check that the port speaks https, and name a private authority in \
             OTEL_EXPORTER_OTLP_CERTIFICATE"
        )
    })?;
    Ok(Box::new(stream))
}
