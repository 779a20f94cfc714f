//! Lists and closes connections for operators, and lets the shard judge itself.

use std::collections::BTreeMap;

use ringway_protocol::greeting::client_name;
use ringway_requests::survey::{Close, Connected, Listed, Place};

use super::Shard;
use crate::path::perform::survey::Deferred;
use crate::queue::Consumer;
use crate::world::World;

/// The connections of a page. Each costs a system call.
const LISTED_MAX: usize = 128;
/// The operations that are named for each. They have to fit a frame.
const OPERATIONS_MAX: usize = 64;

impl<W: World> Shard<W> {
    #[inline]
    pub(super) fn serve_operators(&mut self) {
        let oversight = &self.performer.oversight;
        if oversight.vitals.is_due(self.performer.now) || !oversight.deferred.is_empty() {
            self.run_deferred();
        }
    }

    #[cold]
    fn run_deferred(&mut self) {
        if self.performer.oversight.vitals.is_due(self.performer.now) {
            self.performer.look_at_vitals();
        }
        while let Some(work) = self.performer.oversight.deferred.pop() {
            self.worked(1);
            match work {
                Deferred::List(from) if self.performer.oversight.census.contains_key(&from) => {}
                Deferred::List(from) => {
                    let page = (self.performer.now.ns, self.list_connections(from));
                    self.performer.oversight.census.insert(from, page);
                }
                Deferred::Close(close) => self.close_for_operator(&close),
            }
        }
    }

    fn list_connections(&mut self, (partition, first): Place) -> Listed<Connected> {
        let slots = self.connections.slots().filter(|slot| *slot >= first);
        let slots = Vec::from_iter(slots.take(LISTED_MAX + 1));
        let items = slots.iter().take(LISTED_MAX).filter_map(|it| self.describe(*it, partition));
        let mut items = BTreeMap::from_iter(items.map(|it| (it.peer, it)));
        for (client, operation) in self.operations.clients() {
            let found = items.get_mut(&client).filter(|it| it.operations.len() < OPERATIONS_MAX);
            found.into_iter().for_each(|it| it.operations.push(operation));
        }
        Listed {
            items: items.into_values().collect(),
            next: slots.get(LISTED_MAX).map(|it| (partition, *it)),
        }
    }

    fn describe(&mut self, slot: u32, partition: u8) -> Option<Connected> {
        let peer = (self.config.shard as u8, self.connections.peer(slot));
        let connection = self.connections.at(slot).filter(|it| it.is_served())?;
        let address = self.config.reception.client(self.world.peer_address(&connection.socket))?;
        let (protocol, (user, client)) = match (&connection.session, connection.greeted) {
            (Some(session), _) => ("http".to_owned(), session.last_visitor()),
            (None, (0, _)) => Default::default(),
            (None, (version, client)) => {
                (format!("native {version}"), (Some(connection.identity.user), client_name(client)))
            }
        };
        Some(Connected {
            address: address.to_string(),
            user: user.and_then(|it| self.performer.gate.name_of(it)).unwrap_or_default(),
            client,
            protocol,
            is_encrypted: connection.encryption.is_some(),
            hash: Consumer::of_peer(peer.0, peer.1).0,
            peer,
            partition,
            operations: Vec::new(),
        })
    }

    /// Does not wait for the client, which may hang.
    fn close_for_operator(&mut self, Close { peer, address }: &Close) {
        let Some((slot, _)) = self.connections.of_peer(*peer) else { return };
        if self.describe(slot, 0).is_some_and(|it| it.address == *address) {
            log::warn!("an operator has closed the connection of {address}");
            self.close(slot);
        }
    }
}
