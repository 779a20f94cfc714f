//! Lists connections with the messages that they hold, and closes one.

use std::cmp::Reverse;
use std::collections::HashMap;

use ringway_jobs::survey::{Close, Connected, Consuming, Listed, id_of};
use ringway_jobs::words::Ask;
use ringway_protocol::Code;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Server, read_new};

/// The consumers that are listed for one connection: those that hold most.
const CONSUMERS_MAX: usize = 20;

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

#[derive(Debug, Serialize)]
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
    let open: Vec<Connected> = all(server, Ask::Connections).await?;
    let mut by_peer = HashMap::new();
    for (index, Connected { peer: (shard, own), operations, .. }) in open.iter().enumerate() {
        by_peer.extend(operations.iter().chain([own]).map(|peer| ((*shard, *peer), index)));
    }
    let by_hash = HashMap::<_, _>::from_iter(open.iter().map(|it| it.hash).zip(0..));
    let (mut connections, mut held_by_none) =
        (Vec::from_iter(open.into_iter().map(Connection::of)), 0);
    let mut consumers: Vec<Consuming> = all(server, Ask::Consumers).await?;
    consumers.sort_by(|a, b| (&a.queue, &a.group).cmp(&(&b.queue, &b.group)));
    for one in consumers.into_iter().filter(|it| ["", &it.queue].contains(&&*wanted.queue)) {
        let index: Option<&usize> = one.peer.map_or(by_hash.get(&one.hash), |it| by_peer.get(&it));
        match index {
            Some(index) => connections[*index].add(one),
            None => held_by_none += one.held,
        }
    }
    connections.retain(|it| {
        [&it.address, &it.user, &it.client].iter().any(|text| text.contains(&wanted.search))
            && (wanted.queue.is_empty() || !it.consumers.is_empty())
    });
    connections.sort_by_key(|it| (Reverse(it.held), it.consumers.is_empty()));
    let total = connections.len();
    let mut connections =
        Vec::from_iter(connections.into_iter().skip(wanted.skip).take(wanted.limit));
    for connection in &mut connections {
        connection.consumers.sort_by_key(|consumer| Reverse(consumer.held));
        connection.consumers.truncate(CONSUMERS_MAX);
    }
    Ok(Connections { connections, total, held_by_none })
}

/// Closes the connection from an address.
pub async fn close<S: Server>(server: &S, address: &str) -> Result<(), S::Error> {
    let open: Vec<Connected> = all(server, Ask::Connections).await?;
    let Some(found) = open.into_iter().find(|it| it.address == address) else {
        let sentence =
            "no connection has this address: give it with its port, as the list shows it";
        return Err(S::refusal(Code::Conflict, sentence.into()));
    };
    let close = Close { peer: found.peer.1, address: found.address };
    read_new(server, id_of(found.partition), &Ask::Close(close)).await
}

async fn all<S: Server, T: DeserializeOwned>(
    server: &S,
    ask: fn(u32) -> Ask,
) -> Result<Vec<T>, S::Error> {
    let (mut items, mut next) = (Vec::new(), Some((0, 0)));
    while let Some((partition, position)) = next {
        let page: Listed<T> = read_new(server, id_of(partition), &ask(position)).await?;
        items.extend(page.items);
        next = page.next;
    }
    Ok(items)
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

    fn add(
        &mut self,
        Consuming { queue, group, held, subscriptions, waiting_takes, .. }: Consuming,
    ) {
        self.held += held;
        match self.consumers.last_mut().filter(|it| (&it.queue, &it.group) == (&queue, &group)) {
            Some(same) => {
                same.held += held;
                same.subscriptions += subscriptions;
                same.waiting_takes += waiting_takes;
            }
            None => {
                self.consumers.push(Consumer { queue, group, held, subscriptions, waiting_takes })
            }
        }
    }
}
