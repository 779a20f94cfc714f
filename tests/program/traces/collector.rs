//! A collector or a proxy that gives prepared responses, and passes on the requests that it gets.

use std::collections::{HashMap, VecDeque};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use serde_json::Value;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};

use super::PATIENCE;

/// Responses that are none: the connection is closed, or stays silent.
pub const CLOSE: &str = "close";
pub const SILENCE: &str = "silence";

pub struct Collector {
    pub url: String,
    requests: Receiver<Request>,
}

#[derive(Debug)]
pub struct Request {
    /// The method and the target.
    pub line: String,
    pub headers: HashMap<String, String>,
    pub body: Vec<u8>,
    pub time: SystemTime,
}

struct Script {
    responses: Mutex<VecDeque<String>>,
    requests: Sender<Request>,
    tls: Option<Arc<ServerConfig>>,
}

impl Collector {
    /// A response is a status, perhaps with headers, and then perhaps `|` and a body. When all are
    /// used, each request succeeds.
    pub fn start(responses: &[&str]) -> Self {
        Self::start_at("127.0.0.1:0", responses, None)
    }

    /// With the folder of `ringway cert dev`, it speaks TLS to clients that begin with it, also
    /// after a CONNECT, and requires their certificate.
    pub fn start_at(address: &str, responses: &[&str], certificates: Option<&Path>) -> Self {
        let listener = TcpListener::bind(address).expect("the port is free");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let (sender, requests) = channel();
        let responses = Mutex::new(responses.iter().map(ToString::to_string).collect());
        let script = Arc::new(Script { responses, requests: sender, tls: certificates.map(tls) });
        std::thread::spawn(move || {
            for socket in listener.incoming() {
                let (mut socket, script) = (socket.expect("a connection"), Arc::clone(&script));
                std::thread::spawn(move || {
                    let mut first = [0];
                    socket.peek(&mut first).ok()?;
                    if first[0].is_ascii_uppercase() {
                        script.serve(&mut socket)?;
                    }
                    let session = || ServerConnection::new(script.tls.clone()?).ok();
                    let mut stream = StreamOwned::new(session()?, socket);
                    script.serve(&mut stream)?;
                    script.serve(StreamOwned::new(session()?, stream))
                });
            }
        });
        Self { url, requests }
    }

    pub fn request(&self) -> Request {
        self.requests.recv_timeout(PATIENCE).expect("a request in time")
    }

    /// Returns the spans of the next requests, until there are so many.
    pub fn spans(&self, count: usize) -> Vec<Value> {
        let mut spans = Vec::new();
        while spans.len() < count {
            let request = self.request();
            assert_eq!(request.line, "POST /v1/traces");
            spans.extend(request.spans());
        }
        spans
    }
}

impl Request {
    pub fn document(&self) -> Value {
        serde_json::from_slice(&self.body).expect("JSON")
    }

    pub fn spans(&self) -> Vec<Value> {
        let spans = &self.document()["resourceSpans"][0]["scopeSpans"][0]["spans"];
        spans.as_array().expect("spans").clone()
    }

    fn read(stream: &mut impl BufRead) -> Option<Self> {
        let mut lines = stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let line = lines.next()?.strip_suffix(" HTTP/1.1")?.to_owned();
        let pair = |line: String| line.split_once(": ").map(|(a, b)| (a.to_owned(), b.to_owned()));
        let headers: HashMap<_, _> = lines.filter_map(pair).collect();
        let length = headers.get("content-length").map_or(0, |it| it.parse().expect("a number"));
        let mut body = vec![0; length];
        stream.read_exact(&mut body).ok()?;
        Some(Self { line, headers, body, time: SystemTime::now() })
    }
}

impl Script {
    /// Returns `Some` if the connection has become a tunnel.
    fn serve(&self, stream: impl Read + Write) -> Option<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let request = Request::read(&mut stream)?;
            let is_tunnel = request.line.starts_with("CONNECT");
            let response = self.responses.lock().expect("no thread has failed").pop_front();
            self.requests.send(request).ok()?;
            let response = match response.as_deref().unwrap_or("200 OK|{}") {
                _ if is_tunnel => {
                    return stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\n\r\n").ok();
                }
                CLOSE => return None,
                SILENCE => continue,
                response => {
                    let (head, body) = response.split_once('|').unwrap_or((response, ""));
                    format!("HTTP/1.1 {head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
                }
            };
            stream.get_mut().write_all(response.as_bytes()).ok()?;
        }
    }
}

fn tls(folder: &Path) -> Arc<ServerConfig> {
    let read = |name| CertificateDer::from_pem_file(folder.join(name)).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(folder.join("server-key.pem")).expect("a key");
    let mut authorities = RootCertStore::empty();
    authorities.add(read("ca.pem")).expect("an authority");
    let provider = Arc::new(aws_lc_rs::default_provider());
    let clients = WebPkiClientVerifier::builder_with_provider(authorities.into(), provider.clone());
    let builder = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers")
        .with_client_cert_verifier(clients.build().expect("a verifier"));
    Arc::new(builder.with_single_cert(vec![read("server.pem")], key).expect("they match"))
}
