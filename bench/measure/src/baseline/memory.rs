//! Memory of idle queues and idle connections.

use ringway_client::{Client, Options};

use crate::load::idle::greeted;
use crate::runner::figure::{Failure, Figure, Figures};
use crate::runner::process::resident_bytes;
use crate::runner::server::Server;
use crate::runner::subject::{Bench, Subject};

/// How many of each are counted: enough that single pages do not show, and few enough for the usual
/// limit of 1,024 open files.
const QUEUES: usize = 5_000;
const CONNECTIONS: usize = 800;
/// One in so many comes before the count begins: what is allocated once does not count.
const FIRST_SHARE: usize = 10;

/// Resident memory of a server for each idle queue and each idle connection.
#[derive(Debug)]
pub struct Memory;

impl Subject for Memory {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let server = Server::one_shard(&[], bench, &[])?;
        let used = || resident_bytes(server.id()).map(|bytes| bytes as f64);
        let told = |error: ringway_client::Error| Failure::Failed(error.to_string());
        let client = Client::connect(server.address(), &Options::default()).map_err(told)?;
        let declare = |mut numbers: std::ops::Range<usize>| {
            numbers
                .try_for_each(|number| client.declare(&format!("memory/{number}"), None).map(drop))
        };
        let first = QUEUES / FIRST_SHARE;
        declare(0..first).map_err(told)?;
        let before = used()?;
        declare(first..first + QUEUES).map_err(told)?;
        let of_queue = (used()? - before) / QUEUES as f64;
        let _first = greeted(server.address(), "", CONNECTIONS / FIRST_SHARE)?;
        let before = used()?;
        let _idle = greeted(server.address(), "", CONNECTIONS)?;
        let of_connection = (used()? - before) / CONNECTIONS as f64;
        Ok(Figures::from([
            (Figure::BytesPerQueue, of_queue),
            (Figure::BytesPerConnection, of_connection),
        ]))
    }
}
