//! A bare hyper handler: reads the body, keeps it, answers as a plane does.

use crate::kept::Kept;
use crate::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES, STREAMS_MAX, Speak};
use bytes::{Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::cell::RefCell;
use std::convert::Infallible;
use std::error::Error;
use std::future::ready;
use std::rc::Rc;
use tokio::net::TcpListener;
use tokio::task::spawn_local;

const ANSWER: &[u8] =
    b"{\"first_sequence\":1000000,\"count\":1,\"level\":\"memory\",\"duplicate\":false}\n";
/// A message of gRPC with the first sequence 1 and the count 1.
const RECEIPT: &[u8] = &[0, 0, 0, 0, 4, 0x08, 1, 0x10, 1];

async fn read(mut body: Incoming) -> Result<Bytes, hyper::Error> {
    let (mut first, mut whole) = (Bytes::new(), BytesMut::new());
    while let Some(frame) = body.frame().await {
        let Ok(piece) = frame?.into_data() else { continue };
        if first.is_empty() && whole.is_empty() {
            first = piece;
            continue;
        }
        whole.extend_from_slice(&std::mem::take(&mut first));
        whole.extend_from_slice(&piece);
    }
    Ok(if whole.is_empty() { first } else { whole.freeze() })
}

pub async fn serve(listener: TcpListener, speak: Speak) -> Result<(), Box<dyn Error>> {
    let kept = Rc::new(RefCell::new(Kept::default()));
    let mut http2 = http2::Builder::new(Local);
    http2
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_MAX);
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        let (kept, for_grpc) = (kept.clone(), kept.clone());
        let service = service_fn(move |request: Request<Incoming>| {
            let kept = kept.clone();
            async move {
                let body = read(request.into_body()).await?;
                kept.borrow_mut().push(body);
                Ok::<_, hyper::Error>(Response::new(Full::new(Bytes::from_static(ANSWER))))
            }
        });
        let grpc = service_fn(move |request| ingest(request, for_grpc.clone()));
        // A connection that breaks off concerns its load, which says so.
        if matches!(speak, Speak::Http1) {
            let connection = http1::Builder::new().serve_connection(TokioIo::new(socket), service);
            spawn_local(async { drop(connection.await) });
        } else if matches!(speak, Speak::Http2) {
            let connection = http2.serve_connection(TokioIo::new(socket), service);
            spawn_local(async { drop(connection.await) });
        } else {
            let connection = http2.serve_connection(TokioIo::new(socket), grpc);
            spawn_local(async { drop(connection.await) });
        }
    }
}

/// Keeps the pieces of a call as hyper has read them, without a copy, and answers with a receipt.
async fn ingest(
    request: Request<Incoming>,
    kept: Rc<RefCell<Kept>>,
) -> Result<Response<impl Body<Data = Bytes, Error = Infallible>>, hyper::Error> {
    let mut body = request.into_body();
    while let Some(frame) = body.frame().await {
        frame?.into_data().into_iter().for_each(|piece| _ = kept.borrow_mut().push(piece));
    }
    let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    let trailers = ready(Some(Ok(HeaderMap::from_iter([status]))));
    let mut response =
        Response::new(Full::new(Bytes::from_static(RECEIPT)).with_trailers(trailers));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok(response)
}

/// Runs what hyper spawns on this thread.
#[derive(Clone, Copy, Debug)]
struct Local;

impl<F: Future + 'static> hyper::rt::Executor<F> for Local {
    fn execute(&self, future: F) {
        spawn_local(async { drop(future.await) });
    }
}
