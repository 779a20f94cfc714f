//! Lists connections with the messages that they hold, and closes one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use ringway_protocol::Code;
use ringway_requests::survey::{Close, Connected, Consuming, Listed, id_of};
use ringway_requests::words::Ask;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{ITEM_BYTES, Server, control};

/// The consumers that are listed for one connection: those that hold most.
const CONSUMERS_MAX: usize = 20;

/// The figures of the consumers of one connection, by their queue and group.
type Consumers = BTreeMap<(String, String), Consumer>;

#[derive(Debug, Serialize)]
pub struct Connection {
    pub address: String,
    pub user: String,
    pub client: String,
    pub protocol: String,
    pub tls: bool,
    pub shard: u8,
    pub held: u64,
    pub consumers: Vec<Consumer>,
}

#[derive(Debug, Default, Serialize)]
pub struct Consumer {
    pub queue: String,
    pub group: String,
    pub held: u64,
    pub subscriptions: u32,
    pub waiting_takes: u32,
}

/// Which connections are listed. Empty texts select all.
#[derive(Debug, Default)]
pub struct Wanted {
    pub queue: String,
    /// A part of the address, the user or the client.
    pub search: String,
    pub skip: usize,
    pub limit: usize,
}

#[derive(Debug, Serialize)]
pub struct Connections {
    /// Those that hold most come first.
    pub connections: Vec<Connection>,
    /// The number of all selected ones.
    pub total: usize,
    /// Leased messages that belong to no open connection.
    pub held_by_none: u64,
}

pub async fn list<S: Server>(server: &S, wanted: &Wanted) -> Result<Connections, S::Error> {
    let (mut connections, mut by_peer, mut by_hash) = (Vec::new(), HashMap::new(), HashMap::new());
    visit(server, Ask::Connections, |open: Connected| {
        let (index, (shard, own)) = (connections.len(), open.peer);
        by_peer.extend(open.operations.iter().chain([&own]).map(|peer| ((shard, *peer), index)));
        by_hash.insert(open.hash, index);
        let bytes = 4 * ITEM_BYTES + open.client.len() + ITEM_BYTES / 2 * open.operations.len();
        connections.push((Connection::of(open), Consumers::new()));
        bytes
    })
    .await?;
    let mut held_by_none = 0;
    visit(server, Ask::Consumers, |one: Consuming| {
        match one.peer.map_or(by_hash.get(&one.hash), |it| by_peer.get(&it)) {
            _ if !["", &one.queue].contains(&&*wanted.queue) => {}
            Some(index) => return add(&mut connections[*index], one),
            None => held_by_none += one.held,
        }
        0
    })
    .await?;
    connections.retain(|(it, consumers)| {
        [&it.address, &it.user, &it.client].iter().any(|text| text.contains(&wanted.search))
            && (wanted.queue.is_empty() || !consumers.is_empty())
    });
    connections.sort_by_key(|(it, consumers)| (Reverse(it.held), consumers.is_empty()));
    let total = connections.len();
    let listed = connections.into_iter().skip(wanted.skip).take(wanted.limit);
    let connections = listed.map(|(connection, consumers)| {
        let named =
            consumers.into_iter().map(|((queue, group), it)| Consumer { queue, group, ..it });
        let mut consumers = Vec::from_iter(named);
        consumers.sort_by_key(|consumer| Reverse(consumer.held));
        consumers.truncate(CONSUMERS_MAX);
        Connection { consumers, ..connection }
    });
    Ok(Connections { connections: connections.collect(), total, held_by_none })
}

/// Adds a consumer to its connection, and returns the bytes that this needs.
fn add((connection, consumers): &mut (Connection, Consumers), one: Consuming) -> usize {
    let Consuming { queue, group, held, subscriptions, waiting_takes, .. } = one;
    let (bytes, before) = (3 * ITEM_BYTES + queue.len() + group.len(), consumers.len());
    let sum = consumers.entry((queue, group)).or_default();
    connection.held += held;
    sum.held += held;
    sum.subscriptions += subscriptions;
    sum.waiting_takes += waiting_takes;
    // The first entry of a tree allocates room for several.
    bytes * (consumers.len() - before) * if before == 0 { 4 } else { 1 }
}

/// Closes the connection from an address.
pub async fn close<S: Server>(server: &S, address: &str) -> Result<(), S::Error> {
    let mut found = None;
    visit(server, Ask::Connections, |open: Connected| {
        if open.address == address {
            found.get_or_insert(open);
        }
        0
    })
    .await?;
    let Some(found) = found else {
        let sentence =
            "no connection has this address: give it with its port, as the list shows it";
        return Err(S::refusal(Code::Conflict, sentence.into()));
    };
    let close = Close { peer: found.peer.1, address: found.address };
    control(server, id_of(found.partition), &Ask::Close(close)).await
}

/// Passes all items of a list to `keep`, which returns the bytes that it keeps of each.
async fn visit<S: Server, T: DeserializeOwned>(
    server: &S,
    ask: fn(u32) -> Ask,
    mut keep: impl FnMut(T) -> usize,
) -> Result<(), S::Error> {
    let mut next = Some((0, 0));
    while let Some((partition, position)) = next {
        let page: Listed<T> = control(server, id_of(partition), &ask(position)).await?;
        server.hold(page.items.into_iter().map(&mut keep).sum())?;
        next = page.next;
    }
    Ok(())
}

impl Connection {
    fn of(
        Connected { address, user, client, protocol, is_encrypted, peer, .. }: Connected,
    ) -> Self {
        Self {
            address,
            user,
            client,
            protocol,
            tls: is_encrypted,
            shard: peer.0,
            held: 0,
            consumers: Vec::new(),
        }
    }
}
