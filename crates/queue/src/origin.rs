//! The origin of a request: the user on whose behalf it is carried out, and the connection that
//! gets the reply.

use ringway_protocol::Kind;

/// The interface through which a request reached the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[repr(u8)]
pub enum Interface {
    /// None. The server itself created the request.
    Server,
    /// The native protocol.
    Native,
    /// HTTP, which includes gRPC, since one connection can carry both.
    Http,
    /// A lane of the program that embeds the server.
    Lane,
}

impl Interface {
    /// Every interface, in the order of its number.
    pub const ALL: [Interface; 4] =
        [Interface::Server, Interface::Native, Interface::Http, Interface::Lane];
}

/// Identifies a user. The number is only valid in this process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct UserId(u16);

impl UserId {
    /// A client that has not shown the server's token.
    pub const UNKNOWN: UserId = UserId(0);
    /// The process that the server runs in.
    pub const PROCESS: UserId = UserId(1);
    /// A client that may do everything: it has shown the server's token, or there is no token and
    /// no user.
    pub const CLIENT: UserId = UserId(2);
    /// A user of another host of the cluster that this one does not know. It has no permission.
    pub const STRANGER: UserId = UserId(u16::MAX);
    /// The number of the first user of [`users`](crate::users).
    const FIRST: u16 = 3;

    /// Returns the id of a user with this number; `None` if the number is too large.
    pub fn numbered(number: usize) -> Option<Self> {
        let user = u16::try_from(number).ok()?.checked_add(Self::FIRST).map(Self);
        user.filter(|user| *user != Self::STRANGER)
    }

    /// Returns the number of a user, which counts from 0; `None` for other clients.
    #[inline]
    pub fn number(self) -> Option<usize> {
        self.0.checked_sub(Self::FIRST).map(usize::from)
    }
}

/// The user and the interface of a request. Permissions, quotas, audit and statistics are based on
/// them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct Identity {
    /// The user.
    pub user: UserId,
    /// The interface through which the request arrived.
    pub interface: Interface,
}

impl Identity {
    /// The server itself.
    pub const SERVER: Identity = Identity { user: UserId::PROCESS, interface: Interface::Server };
    /// A thread of the program that embeds the server.
    pub const LANE: Identity = Identity { user: UserId::PROCESS, interface: Interface::Lane };

    /// A client that may do everything.
    pub const fn client(interface: Interface) -> Self {
        Self { user: UserId::CLIENT, interface }
    }

    /// Encodes the user as the stream of a session's requests: see [`Identity::of_stream`].
    pub fn to_stream(user: UserId) -> u32 {
        user.0.into()
    }

    /// Returns the identity of a session's request. One connection of a gateway can carry the
    /// requests of many users, so each request names its user as its stream.
    #[inline]
    pub const fn of_stream(stream: u32) -> Self {
        Self { user: UserId(stream as u16), interface: Interface::Http }
    }

    /// Encodes the identity in 24 bits, to pass it to another shard with a request.
    #[inline]
    pub const fn to_bits(self) -> u32 {
        (self.user.0 as u32) << 8 | self.interface as u32
    }

    /// Decodes the result of [`Identity::to_bits`].
    #[inline]
    pub const fn from_bits(bits: u32) -> Self {
        let interface = match bits as u8 {
            1 => Interface::Native,
            2 => Interface::Http,
            3 => Interface::Lane,
            _ => Interface::Server,
        };
        Self { user: UserId((bits >> 8) as u16), interface }
    }

    /// Returns true if a request of this kind may reach the queues: its user is known, or the kind
    /// needs no permission. What users may do is checked before this.
    #[inline]
    pub const fn may_ask(self, kind: Kind) -> bool {
        self.user.0 != UserId::UNKNOWN.0 || kind.permissions().is_empty()
    }
}

/// The bit in the stream of a session's request that marks a receive of SQS. The bits between it
/// and the user tell the receives of a connection apart.
pub const RECEIVER: u32 = 1 << 31;

/// The origin of a request. It is stored with a request that waits, so that the answer finds its
/// way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct Origin {
    /// The user and the interface of the request.
    pub identity: Identity,
    /// The shard of the connection.
    pub shard: u8,
    /// What has sent the request on that shard: the id of a connection, which contains its slot and
    /// generation, of a cross-shard operation, or of a lane.
    pub peer: u64,
    /// The logical connection, as named in the header of the request.
    pub stream: u32,
    /// The number of the request, as named in its header.
    pub request: u32,
}

const _: () = assert!(size_of::<Origin>() == 24, "every waiting take and operation has one");

impl Origin {
    /// Creates the origin of a request that the server sends itself. `peer` must be an id that no
    /// connection has.
    pub const fn of_server(shard: u8, peer: u64) -> Self {
        Self { identity: Identity::SERVER, shard, peer, stream: 0, request: 0 }
    }

    /// Returns true if this is a request of a receive of SQS.
    #[inline]
    pub fn is_receiver(&self) -> bool {
        self.stream >= RECEIVER && self.identity.interface == Interface::Http
    }

    /// Returns the shard of the connection and its id there. Together they are unique in the plane.
    #[inline]
    pub fn asker(&self) -> (u8, u64) {
        (self.shard, self.peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_survives_its_way_to_another_shard() {
        for interface in Interface::ALL {
            for user in [UserId::UNKNOWN, UserId::CLIENT, UserId(u16::MAX)] {
                let identity = Identity { user, interface };
                assert!(identity.to_bits() < 1 << 24, "{identity:?}");
                assert_eq!(Identity::from_bits(identity.to_bits()), identity);
            }
        }
    }

    #[test]
    fn a_client_without_the_token_may_do_what_needs_no_permission() {
        let unknown = Identity { user: UserId::UNKNOWN, interface: Interface::Http };
        assert!(unknown.may_ask(Kind::Ping) && !unknown.may_ask(Kind::Take));
        assert!(Kind::ALL.into_iter().all(|kind| Identity::client(Interface::Http).may_ask(kind)));
    }

    #[test]
    fn a_session_names_its_user_as_the_stream() {
        let user = UserId::numbered(7).expect("a small number");
        let identity = Identity::of_stream(Identity::to_stream(user));
        assert_eq!((identity.user.number(), identity.interface), (Some(7), Interface::Http));
        assert_eq!(UserId::CLIENT.number(), None);
        assert_eq!(UserId::numbered(65_535), None);
    }
}
