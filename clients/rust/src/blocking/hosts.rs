//! Connects to a cluster, whose address names several hosts.
//!
//! One of them may have been erased and made a cluster of its own. So a client asks further hosts
//! until it knows which cluster is meant, and remembers that.

use std::io;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use ringway_protocol::greeting::ClusterId;

use super::socket::{Greeted, greeted_by};
use crate::error::Error;
use crate::options::Options;

/// How long a host may be silent before the next one is tried as well (RFC 8305).
const NEXT: Duration = Duration::from_millis(250);
/// How long a host that has greeted waits for silent ones to contradict it: more than an election.
const CONTRADICTION: Duration = Duration::from_secs(2);

/// Returns a connection to the first host of the cluster that greets. `known` is the cluster of the
/// last connection.
pub(super) fn greeted_by_any(
    hosts: &str,
    options: &Options,
    known: Option<ClusterId>,
) -> Result<Greeted, Error> {
    let failed = |source| Error::Connect { address: hosts.to_owned(), source: Arc::new(source) };
    let ((tell, told), count) = (mpsc::channel(), hosts.split(',').count());
    let (mut untried, mut errors) = (hosts.split(','), Vec::new());
    let (mut greeted, mut until) = (Vec::<(String, Greeted)>::new(), None::<Instant>);
    while greeted.len() + errors.len() < count {
        for host in untried.by_ref().take(if greeted.is_empty() { 1 } else { count }) {
            let (tell, host, options) = (tell.clone(), host.to_owned(), options.clone());
            // A connection that comes too late is closed.
            let attempt = move || _ = tell.send(greeted_by(&host, &options).map(|it| (host, it)));
            thread::Builder::new().name("ringway-connect".into()).spawn(attempt).map_err(failed)?;
        }
        match told.recv_timeout(until.map_or(NEXT, |it| it.duration_since(Instant::now()))) {
            Ok(Ok(new)) => {
                let cluster = new.1.server.welcome.cluster;
                greeted.push(new);
                let votes =
                    greeted.iter().filter(|it| it.1.server.welcome.cluster == cluster).count();
                if Some(cluster) == known || 2 * votes > count {
                    greeted.retain(|it| it.1.server.welcome.cluster == cluster);
                    return Ok(greeted.swap_remove(0).1);
                }
                until.get_or_insert(Instant::now() + CONTRADICTION.min(options.connect_timeout));
            }
            Ok(Err(error)) => errors.push(error),
            Err(_) if until.is_some() => break,
            Err(_) => {}
        }
    }
    if !greeted.is_empty() {
        return without_majority(greeted, known).map_err(|why| failed(io::Error::other(why)));
    }
    // The reason of a host says more than that another one is down.
    let best = errors.into_iter().max_by_key(|error| (error.code().is_some(), !error.may_pass()));
    Err(best.unwrap_or_else(|| failed(io::ErrorKind::NotConnected.into())))
}

/// Chooses among hosts of which none is in the known cluster, or says why that is impossible.
fn without_majority(
    mut greeted: Vec<(String, Greeted)>,
    known: Option<ClusterId>,
) -> Result<Greeted, String> {
    let (host, first) = greeted.swap_remove(0);
    let remedy = "`ringway cluster ls` shows the cluster of each host";
    if let Some((other, _)) =
        greeted.iter().find(|it| it.1.server.welcome.cluster != first.server.welcome.cluster)
    {
        return Err(format!("{host} and {other} belong to different clusters: {remedy}"));
    }
    // A cluster that was recovered has another id, but the same queues.
    match known {
        Some(known)
            if known.id != 0 && known.created_ms != first.server.welcome.cluster.created_ms =>
        {
            Err(format!(
                "{host} belongs to a different cluster than before, and no majority of the hosts \
             confirms that: {remedy}"
            ))
        }
        _ => Ok(first),
    }
}
