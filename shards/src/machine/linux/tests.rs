//! The contract of [`World`], with real sockets and files. A shard must see the same behaviour with
//! both drivers and in every [`ReceiveMode`]. The tests use the driver of their process, and
//! `make test-drivers` repeats them with the other one.

mod echo;
mod faults;
mod files;
mod park;
mod receive;
mod send;

use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::Instant;

use super::*;
use crate::machine::interface::Purpose;

const MODES: [ReceiveMode; 3] = ReceiveMode::ALL;
const PATIENCE: Duration = Duration::from_secs(20);

/// Returns small sizes for rings and buffers, so that tests reach their limits.
fn small_config(receive: ReceiveMode) -> LinuxConfig {
    LinuxConfig {
        submission_entries: 16,
        completion_entries: 64,
        small_buffers: 8,
        small_buffer_bytes: 1024,
        large_buffers: 2,
        large_buffer_bytes: 16 << 10,
        receive,
    }
}

/// A world with one listener. The test calls its functions in place of a shard.
struct Stage {
    world: LinuxWorld,
    address: SocketAddr,
    completions: Vec<Completion>,
}

impl Stage {
    fn new(config: &LinuxConfig) -> Self {
        let doorbell = Arc::new(Doorbell::new().expect("a descriptor is left"));
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = Listener::bind(any, PATIENCE).expect("loopback is there");
        let address = listener.address();
        let world = LinuxWorld::new(config, 0, vec![doorbell], vec![listener])
            .expect("this kernel can do everything");
        Self { world, address, completions: Vec::new() }
    }

    fn uring(&mut self) -> &mut Uring {
        let Io::Uring(uring) = &mut self.world.io else { panic!("{}", driver::choice()) };
        uring
    }

    /// Sleeps. Returns true if an event has ended the sleep, and not its time limit.
    fn is_woken(&mut self) -> bool {
        let began = Instant::now();
        self.world.sleep();
        began.elapsed() < SLEEP_MAX
    }

    /// Runs one turn: submits queued operations and returns completions.
    fn turn(&mut self) -> Vec<Completion> {
        self.world.submit();
        self.world.reap(&mut self.completions);
        std::mem::take(&mut self.completions)
    }

    /// Repeats turns until a completion with this token arrives, and returns it. Other completions
    /// are dropped.
    fn wait_for(&mut self, token: Token) -> Completion {
        let mut found = self.wait_for_all(&[token]);
        found.pop().expect("one was asked for")
    }

    /// Like [`Self::wait_for`], for one completion of each token. Returns them in the order of
    /// arrival.
    fn wait_for_all(&mut self, tokens: &[Token]) -> Vec<Completion> {
        let (started, mut found) = (Instant::now(), Vec::<Completion>::new());
        while found.len() < tokens.len() {
            assert!(started.elapsed() < PATIENCE, "only {found:?} of {tokens:?} have completed");
            for completion in self.turn() {
                let is_new = found.iter().all(|f| f.token != completion.token);
                if tokens.contains(&completion.token) && is_new {
                    found.push(completion);
                }
            }
        }
        found
    }

    /// Repeats turns until no completion has arrived for 50 ms, and returns all completions.
    fn settle(&mut self) -> Vec<Completion> {
        let (mut since, mut all) = (Instant::now(), Vec::new());
        while since.elapsed() < Duration::from_millis(50) {
            let new = self.turn();
            if !new.is_empty() {
                since = Instant::now();
            }
            all.extend(new);
        }
        all
    }

    /// Connects a client. Returns the sockets of the client and the shard. No accept is in flight
    /// afterwards.
    fn connect(&mut self) -> (TcpStream, LinuxSocket) {
        let accept = Token::new(Purpose::Accept, 0, 0);
        self.world.accept(0, accept);
        let client = TcpStream::connect(self.address).expect("it listens");
        client.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let accepted = self.wait_for(accept);
        assert!(accepted.result >= 0, "accepting failed: {accepted:?}");
        let socket = self.world.accepted(accepted.result);
        if accepted.more {
            self.world.cancel(accept, Token::new(Purpose::Cancel, 0, 0));
            let end = self.wait_for(accept);
            assert_eq!((end.result, end.more), (-libc::ECANCELED, false));
        }
        (client, socket)
    }

    /// Like [`Self::connect`], but the shard's socket has little room for bytes that the client
    /// does not read.
    fn connect_with_little_room(&mut self) -> (TcpStream, LinuxSocket) {
        let (client, socket) = self.connect();
        SockRef::from(&socket.descriptor)
            .set_send_buffer_size(16 << 10)
            .expect("an option of every socket");
        (client, socket)
    }
}

fn receive_token(slot: u32) -> Token {
    Token::new(Purpose::Receive, slot, 7)
}

fn send_token(slot: u32) -> Token {
    Token::new(Purpose::Send, slot, 7)
}

/// Returns bytes that depend on the seed and on their position, so that mixed up or missing bytes
/// are detected.
fn pattern(seed: usize, length: usize) -> Vec<u8> {
    (0..length).map(|at| (at * 31 + at / 251 + seed * 7) as u8).collect()
}
