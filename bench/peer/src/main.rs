//! `ringway-peer`: the least that a service on Tokio can be, for the gateway to be measured beside.
//!
//! With gRPC it is the ingest service on tonic's own server; with HTTP a bare hyper handler that
//! answers as a plane does. Both keep what they get, up to a bound, and run on one thread. Windows
//! and streams are those of the gateway, so that only the servers differ.

mod grpc;
mod kept;
mod web;

use clap::{Parser, Subcommand, ValueEnum};
use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio::net::TcpListener;

/// Bytes that a stream of HTTP/2 may send ahead: as the gateway has it.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The same of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Streams of a connection.
const STREAMS_MAX: u32 = 1024;

#[derive(Parser)]
#[command(name = "ringway-peer", about = "What the gateway is measured beside", version)]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Serves on one thread until it is ended
    Serve {
        /// Where to listen
        #[arg(long)]
        listen: SocketAddr,
        /// What is spoken
        #[arg(long)]
        speak: Speak,
        /// Gets the address once it serves
        #[arg(long, value_name = "FILE")]
        port_file: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Speak {
    Grpc,
    Http1,
    Http2,
    /// gRPC with hyper alone: the least that a server with this library does
    BareGrpc,
    /// The same, and the thread never sleeps
    BareGrpcPolling,
}

fn main() -> Result<(), Box<dyn Error>> {
    let Verb::Serve { listen, speak, port_file } = Arguments::parse().verb;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let listener = TcpListener::bind(listen).await?;
        std::fs::write(port_file, format!("{}\n", listener.local_addr()?))?;
        match speak {
            Speak::Grpc => grpc::serve(listener).await,
            Speak::Http1 | Speak::Http2 | Speak::BareGrpc => web::serve(listener, speak).await,
            Speak::BareGrpcPolling => {
                tokio::task::spawn_local(async {
                    loop {
                        tokio::task::yield_now().await;
                    }
                });
                web::serve(listener, Speak::BareGrpc).await
            }
        }
    })
}
