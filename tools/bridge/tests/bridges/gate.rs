//! A broker with the answers that Tansu lacks: refused messages, and logins.
//!
//! The gate stands before Tansu, answers the requests that a test chooses, and forwards all others.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::kafka::Kafka;
use crate::servers::Server;

/// The keys of requests.
pub const PRODUCE: i16 = 0;
pub const SASL_HANDSHAKE: i16 = 17;
pub const API_VERSIONS: i16 = 18;
pub const SASL_AUTHENTICATE: i16 = 36;

/// A request of a client.
pub struct Request<'a> {
    pub key: i16,
    pub version: i16,
    /// All bytes after the id of the client.
    pub body: &'a [u8],
}

/// A broker with the topic `out`, behind a gate.
pub struct Gate {
    pub address: String,
    pub kafka: Kafka,
    _broker: Server,
}

impl Gate {
    /// `connect` returns a function for each connection, which returns the answer to a request
    /// without its length and its id, or `None` to forward it.
    pub fn new<A>(connect: impl Fn() -> A + Send + 'static) -> Self
    where
        A: FnMut(&Request<'_>) -> Option<Vec<u8>> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let broker = Server::kafka_behind(Some(address.clone()));
        let behind = broker.address.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let (behind, answer) = (behind.clone(), connect());
                std::thread::spawn(move || serve(client, &behind, answer));
            }
        });
        let kafka = Kafka::new(&address);
        kafka.create("out", 1);
        Self { address, kafka, _broker: broker }
    }

    /// The topic as a place of a bridge.
    pub fn place(&self) -> String {
        format!("kafka://{}/out", self.address)
    }
}

/// Serves a connection until one side ends it. The clients of the test itself always pass.
fn serve(
    mut client: TcpStream,
    behind: &str,
    mut answer: impl FnMut(&Request<'_>) -> Option<Vec<u8>>,
) -> io::Result<()> {
    let mut broker = TcpStream::connect(behind)?;
    loop {
        let frame = read(&mut client)?;
        let number = |at: usize| i16::from_be_bytes([frame[at], frame[at + 1]]);
        let (client_id, body) = frame[10..].split_at(number(8) as usize);
        let request = Request { key: number(0), version: number(2), body };
        let answer = match (client_id != b"rdkafka").then(|| answer(&request)).flatten() {
            Some(answer) => [&frame[4..8], &answer].concat(),
            None => {
                broker.write_all(&sized(&frame))?;
                read(&mut broker)?
            }
        };
        client.write_all(&sized(&answer))?;
    }
}

fn read(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    from.read_exact(&mut frame)?;
    Ok(frame)
}

/// Bytes after their number.
pub fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}
