//! An echo whose bytes pass through a second thread on the same CPU, as a request to a queue of
//! another shard does if the shards share a CPU. Each thread sleeps while the other one works.

use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::sync_channel;
use std::thread;

use ringway_measure::floors::ClientWait::Polling;
use ringway_measure::floors::{client, pair};
use ringway_measure::runner::bare::of_latency;
use ringway_measure::runner::figure::{Failure, Figures};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::subject::Bench;

const MESSAGE_BYTES: usize = LoadRun::MESSAGE_BYTES as usize;

/// Round trips of one message.
pub(crate) fn echo(bench: &Bench) -> Result<Figures, Failure> {
    let trips =
        |address| client::ping_pong(address, bench.cpus, Polling, MESSAGE_BYTES, bench.duration);
    Ok(of_latency(pair::run(bench.cpus, |listener| serve(&listener), trips)?))
}

fn serve(listener: &TcpListener) -> io::Result<()> {
    let (mut peer, _) = listener.accept()?;
    peer.set_nodelay(true)?;
    let ((ask, asked), (answer, answered)) = (sync_channel(1), sync_channel(1));
    // It has the CPU of this thread, and ends with it.
    thread::spawn(move || asked.into_iter().try_for_each(|message| answer.send(message)));
    let mut message = [0; MESSAGE_BYTES];
    // The client ends by closing its connection.
    while peer.read_exact(&mut message).is_ok() {
        ask.send(message).map_err(io::Error::other)?;
        peer.write_all(&answered.recv().map_err(io::Error::other)?)?;
    }
    Ok(())
}
