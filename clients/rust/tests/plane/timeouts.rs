//! Timeouts of callers hold, whatever is wrong with the server or the connection.

use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use ringway_chaos::proxy::{End, Proxy, Treatment};
use ringway_client::{
    Client, Error, Options, QueueId, SubscribeOptions, TakeOptions, tokio as tasks,
};
use ringway_shards::plane::{Plane, PlaneConfig};
use socket2::{Domain, Socket, Type};

/// The timeout of the caller.
const WAIT: Duration = Duration::from_millis(300);
/// How much longer a call may take on a busy machine: less than any default timeout of the client.
const SLACK: Duration = Duration::from_secs(2);

/// A fault of a server.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The port has no listener.
    Refuses,
    /// Packets to it are lost.
    BlackHole,
    /// It accepts connections and sends nothing.
    Mute,
    /// The connection exists and transfers nothing.
    Standstill,
}

const FAULTS: [Fault; 4] = [Fault::Refuses, Fault::BlackHole, Fault::Mute, Fault::Standstill];

/// A server with a fault, to which a client was connected before.
struct Scene {
    address: String,
    queue: QueueId,
    _plane: Option<Plane>,
    _proxy: Option<Proxy>,
    _kept: Vec<TcpStream>,
    _listener: Option<Socket>,
}

fn listener(address: SocketAddr, backlog: i32) -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a descriptor");
    socket.set_reuse_address(true).expect("it is a socket");
    socket.bind(&address.into()).expect("its server has gone");
    socket.listen(backlog).expect("it is bound");
    socket
}

/// Connects to a server, and has `begin` use it before the fault.
fn scene<T>(fault: Fault, begin: impl FnOnce(&str, QueueId) -> T) -> (Scene, T) {
    let config = PlaneConfig { shards: 1, ..PlaneConfig::default() };
    let plane = Plane::start(config).expect("this host can");
    let address = plane.address();
    let direct = Client::connect(&address.to_string(), &Options::default()).unwrap();
    let queue = direct.declare("jobs", None).unwrap();
    let proxy = Proxy::start(plane.address(), Treatment::default);
    let begun_at =
        if matches!(fault, Fault::Standstill) { proxy.address() } else { address.to_string() };
    let begun = begin(&begun_at, queue);
    let mut scene = Scene {
        address: begun_at,
        queue,
        _plane: None,
        _proxy: None,
        _kept: Vec::new(),
        _listener: None,
    };
    if matches!(fault, Fault::Standstill) {
        proxy.strike(End::Standstill);
        (scene._plane, scene._proxy) = (Some(plane), Some(proxy));
        return (scene, begun);
    }
    drop((direct, proxy));
    plane.stop().expect("no shard was lost");
    match fault {
        Fault::BlackHole => {
            // The listener's queue is full and never accepted from, so further connections are
            // dropped.
            scene._listener = Some(listener(address, 0));
            let connect = |_| TcpStream::connect_timeout(&address, Duration::from_millis(50)).ok();
            scene._kept = (0..4).filter_map(connect).collect();
        }
        Fault::Mute => scene._listener = Some(listener(address, 128)),
        _ => {}
    }
    (scene, begun)
}

/// Runs `call` and checks that it ends in time.
fn in_time<T>(what: &str, fault: Fault, longest: Duration, call: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let result = call();
    let took = began.elapsed();
    assert!(took < longest + SLACK, "{what} took {took:?} with {fault:?}, not {longest:?}");
    result
}

fn options() -> Options {
    Options {
        reply_timeout: WAIT,
        held_timeout: Duration::ZERO,
        shard_aware: false,
        ..Options::default()
    }
}

#[test]
fn timeouts_of_threads_hold() {
    thread::scope(|scope| {
        for fault in FAULTS {
            scope.spawn(move || {
                let patient = Options { shard_aware: false, ..Options::default() };
                let (scene, (mut subscription, client)) = scene(fault, |address, queue| {
                    let client = Client::connect(address, &patient).unwrap();
                    let hasty = Client::connect(address, &options()).unwrap();
                    hasty.ping().unwrap();
                    (client.subscribe(queue, &SubscribeOptions::default()).unwrap(), hasty)
                });
                let queue = scene.queue;
                for _ in 0..2 {
                    let next = in_time("next", fault, WAIT, || subscription.next(WAIT));
                    assert!(!matches!(next, Ok(Some(_))));
                }
                let zero = || subscription.next(Duration::ZERO).map(|next| next.is_none());
                in_time("a look", fault, Duration::ZERO, zero).unwrap_or(true);
                let wait = TakeOptions { wait: WAIT, ..TakeOptions::default() };
                let taken = in_time("take", fault, 2 * WAIT, || client.take(queue, &wait));
                taken.expect_err("there is no server");
                in_time("put", fault, WAIT, || client.put(queue, &["x"])).expect_err("the same");
                // A request has its own timeout, independent of the options.
                let client = subscription.client();
                let asked = in_time("request", fault, WAIT, || client.request(queue, "?", WAIT));
                asked.expect_err("no worker answers");
                in_time("unsubscribe", fault, WAIT, || drop(subscription));
                assert!(!scene.address.is_empty());
            });
        }
    });
}

#[test]
fn timeouts_of_tasks_hold() {
    thread::scope(|scope| {
        for fault in FAULTS {
            scope.spawn(move || {
                let runtime = ::tokio::runtime::Builder::new_multi_thread().enable_all().build();
                let runtime = runtime.expect("a runtime");
                let patient = Options { shard_aware: false, ..Options::default() };
                let (scene, (mut subscription, client)) = scene(fault, |address, queue| {
                    runtime.block_on(async {
                        let client = tasks::Client::connect(address, &patient).await.unwrap();
                        let options = SubscribeOptions::default();
                        (client.subscribe(queue, &options).await.unwrap(), client)
                    })
                });
                for wait in [WAIT, Duration::ZERO] {
                    let next = || runtime.block_on(subscription.next(wait));
                    assert!(!matches!(in_time("next", fault, wait, next), Ok(Some(_))));
                }
                let asked = || runtime.block_on(client.request(scene.queue, "?", WAIT));
                in_time("request", fault, WAIT, asked).expect_err("no worker answers");
            });
        }
    });
}

/// The first connection waits for one attempt, and each stage of it has a timeout.
#[test]
fn connecting_takes_no_longer_than_the_options_say() {
    let hasty = Options { connect_timeout: WAIT, ..Options::default() };
    for fault in [Fault::BlackHole, Fault::Mute] {
        let (scene, ()) = scene(fault, |_, _| ());
        let connect = || Client::connect(&scene.address, &hasty).map(|_| ());
        let error = in_time("connect", fault, WAIT, connect).expect_err("there is no server");
        assert!(matches!(error, Error::Connect { .. } | Error::NoGreeting { .. }), "{error}");
    }
}
