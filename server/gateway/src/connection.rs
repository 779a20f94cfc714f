//! One connection from its first byte to its last: which version of HTTP it speaks, within which
//! limits, and how it ends.

use crate::cluster::Cluster;
use crate::following::Followed;
use crate::front::{Departure, Front};
use crate::queues::{Known, Queues};
use crate::resources::Monitor;
use crate::response::Body;
use crate::transport::{Activity, Patience, Runtime, Socket};
use crate::{Gateway, GatewayConfig};
use crate::{browsers, grpc, http, misdirected, sqs};
use ::http::{HeaderValue, Request, Response, Version, header};
use futures_util::future::{Either, select};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use ringway_protocol::LeaseId;
use ringway_shards::executor::{Handle, Task};
use ringway_shards::gateway::{Acceptor, Session};
use ringway_shards::limits::REQUESTS_IN_FLIGHT_MAX;
use std::cell::Cell;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of the headers of one request.
pub const HEADER_BYTES_MAX: usize = 16 << 10;
/// Headers of one request.
pub const HEADERS_MAX: usize = 64;
/// Bytes that a stream of HTTP/2 may send before it is told that there is room for more: a batch.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The same of all streams of a connection together.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Bytes that a stream of HTTP/2 holds which its peer has no room for.
const STREAM_SEND_BYTES_MAX: usize = 64 << 10;
/// Streams that a peer may reset before they were served: more end its connection.
const RESETS_MAX: usize = 64;

/// How the type of a body of gRPC begins.
const GRPC: &[u8] = b"application/grpc";

/// What all connections of one shard share.
pub struct Shared {
    pub config: GatewayConfig,
    pub cluster: Option<Arc<dyn Cluster>>,
    pub monitor: Monitor,
    pub front: Front,
    pub departure: Departure,
    pub known: Known,
    pub followed: Followed,
    /// Bytes of the bodies that are being received or served.
    pub incoming_bytes: Rc<Cell<usize>>,
    pub sqs: sqs::State,
}

/// The gateway on one shard.
pub struct Server {
    shared: Rc<Shared>,
    http1: http1::Builder,
    http2: http2::Builder<Runtime>,
}

impl Server {
    pub fn new(gateway: Gateway, executor: &Handle) -> Self {
        let Gateway { config, cluster, monitor, keys, front, departure, .. } = gateway;
        let runtime = Runtime::new(executor);
        let mut http1 = http1::Builder::new();
        http1
            .header_read_timeout(None)
            .half_close(true)
            .max_headers(HEADERS_MAX)
            .max_buf_size(HEADER_BYTES_MAX);
        let heartbeat = Duration::from_millis(config.heartbeat_ms);
        let mut http2 = http2::Builder::new(runtime.clone());
        http2
            .timer(runtime)
            .keep_alive_interval(heartbeat)
            .keep_alive_timeout(heartbeat)
            .max_concurrent_streams(REQUESTS_IN_FLIGHT_MAX)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_send_buf_size(STREAM_SEND_BYTES_MAX)
            .max_header_list_size(HEADER_BYTES_MAX as u32)
            .max_pending_accept_reset_streams(RESETS_MAX)
            .max_local_error_reset_streams(RESETS_MAX);
        let (known, followed, incoming_bytes) = Default::default();
        let sqs = sqs::State::new(keys, monitor.watched().sqs.clone());
        Self {
            shared: Rc::new(Shared {
                config,
                cluster,
                monitor,
                front,
                departure,
                known,
                followed,
                incoming_bytes,
                sqs,
            }),
            http1,
            http2,
        }
    }
}

impl Acceptor for Server {
    fn accept(&self, session: Session) -> Task {
        let (mut http1, http2) = (self.http1.clone(), self.http2.clone());
        if session.turned_away().is_some() {
            http1.keep_alive(false);
        }
        let head_ns = self.shared.config.request_ms * 1_000_000;
        let idle_ns = self.shared.front.idle_ms * 1_000_000;
        let unused_ns = head_ns.max(self.shared.front.unused_ms * 1_000_000);
        let queues = Queues::new(session.clone(), self.shared.clone());
        let refuses = queues.check_leader().is_err();
        Box::pin(async move {
            let activity = Rc::new(Activity::default());
            let service = service_fn({
                let activity = activity.clone();
                move |request| {
                    let (queues, activity) = (queues.clone(), activity.clone());
                    activity.begin();
                    async move {
                        let session = queues.session.clone();
                        let mut response = respond(queues, request).await;
                        response.body_mut().count_for(session);
                        activity.end();
                        Ok::<_, Infallible>(response)
                    }
                }
            });
            // A connection that fails has told its peer why, where the protocol has words for it.
            if begins_with_a_preface(&session).await {
                let connection =
                    pin!(http2.serve_connection(Socket(session.clone(), None), service));
                let silent = pin!(async {
                    for _ in 0..unused_ns.div_ceil(head_ns) {
                        session.executor().sleep(head_ns).await;
                        if activity.has_begun() {
                            pending::<()>().await;
                        } else if session.is_crowded() {
                            break;
                        }
                    }
                });
                match select(
                    connection,
                    select(pin!(ending(&session, refuses.then_some(&*activity))), silent),
                )
                .await
                {
                    Either::Right((Either::Left(_), mut connection)) => {
                        connection.as_mut().graceful_shutdown();
                        let _ = connection.await;
                    }
                    Either::Left(_) | Either::Right((Either::Right(_), _)) => {}
                }
            } else {
                let socket =
                    Socket(session.clone(), Some(Patience::new(activity, head_ns, idle_ns)));
                let connection = pin!(http1.serve_connection(socket, service));
                let ended = match select(connection, pin!(session.ending())).await {
                    Either::Left((ended, _)) => ended,
                    Either::Right((_, mut connection)) => {
                        connection.as_mut().graceful_shutdown();
                        connection.await
                    }
                };
                if let Err(error) = ended {
                    session.rewrite(|written| http::unreadable::explain(&error, written));
                }
            }
            session.finish();
        })
    }

    fn refuse(&self, first: [u8; 4]) -> Vec<u8> {
        misdirected::response(first)
    }

    fn note_settled(&self, lease: LeaseId, messages: u32) {
        self.shared.followed.note_settled(lease, messages);
    }

    fn is_proxy(&self, address: IpAddr) -> bool {
        self.shared.front.is_proxy(address)
    }

    fn unused_ms(&self) -> u64 {
        self.shared.front.unused_ms
    }
}

/// Waits until a connection of HTTP/2 should end. A follower says only at its start that it is not
/// ready, so health checks need a new connection to learn of a change. A host that refuses all
/// requests ends it after the first, since only a new connection can lead to another host.
async fn ending(session: &Session, refused: Option<&Activity>) {
    const UNREADY_NS: u64 = 5_000_000_000;
    const LOOK_NS: u64 = 50_000_000;
    let early = async {
        match refused {
            Some(activity) => {
                while !activity.has_begun() {
                    session.executor().sleep(LOOK_NS).await;
                }
            }
            None if session.unready().is_some() => session.executor().sleep(UNREADY_NS).await,
            None => pending().await,
        }
    };
    select(pin!(session.ending()), pin!(early)).await;
}

/// Calls of gRPC are told by the type of their bodies. Those of web pages are refused over HTTP.
async fn respond(mut queues: Queues, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    if queues.session.is_of_proxy()
        && let Some(client) = queues.shard.front.client(&head.headers)
    {
        queues.session.forward_for(client);
    }
    let kind = head.headers.get(header::CONTENT_TYPE).map(|kind| kind.as_bytes());
    let kind = kind.and_then(|kind| kind.get(..GRPC.len()));
    let is_grpc = kind.is_some_and(|kind| kind.eq_ignore_ascii_case(GRPC));
    let agent = || head.headers.get(::http::header::USER_AGENT)?.to_str().ok();
    queues.session.note_agent(|| agent().unwrap_or_default());
    if is_grpc && browsers::admit(&head, |name| queues.is_own_name(name)).is_ok() {
        return grpc::serve(queues, head, body).await;
    }
    // hyper moves this future about: what is large in it is better moved once.
    let is_outdated = queues.session.unready().is_some() && head.uri.path() == "/readyz";
    let (is_last, can_close) =
        (queues.is_departing() || is_outdated, head.version < Version::HTTP_2);
    // A load balancer chooses a host for each connection, so a client has to retry on a new one.
    let refuses = queues.session.is_draining() || queues.check_leader().is_err();
    let mut response = Box::pin(http::serve(queues, head, body)).await;
    if can_close && (is_last || refuses && response.status().is_server_error()) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Whether the peer speaks HTTP/2: its first bytes are `PRI * HTTP/2.0`, and the shard has seen at
/// least four.
async fn begins_with_a_preface(session: &Session) -> bool {
    poll_fn(|context| {
        let mut found = false;
        session
            .poll_read(context, |bytes| {
                found = bytes.starts_with(b"PRI ");
                0
            })
            .map(|()| found)
    })
    .await
}
