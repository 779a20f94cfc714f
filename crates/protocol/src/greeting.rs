//! The first exchange: a version, the limits, which server answers, and how to reach its shards.

use crate::bytes::{Append, Reader, text};
use crate::code::{Code, Rejection};
use crate::limits::{SHARDS_MAX, TOKEN_BYTES_MAX};
use crate::name::partition_of;

/// The first four bytes of a greeting's body.
pub const MAGIC: [u8; 4] = *b"RWAY";
/// The oldest version that is still spoken.
pub const VERSION_MIN: u16 = 1;
/// The newest version. The reply to a greeting says which shard runs which partition since version
/// 2, has a [`ClusterId`] since version 3, and the hosts of the cluster since version 5. Servers of
/// version 4 know patches of options, and waits for jobs and instances. Since version 6, a greeting
/// can [ask for a shard](stream_for), and the reply has a [`ServerId`].
pub const VERSION: u16 = 6;
/// The first version with both of these.
pub const ONE_PORT_VERSION: u16 = 6;

/// Returns the `stream` in the header of a greeting that asks for a shard, or for any.
pub fn stream_for(shard: Option<u16>) -> u32 {
    shard.map_or(0, |shard| u32::from(shard) + 1)
}

/// Returns the shard for which a greeting with this `stream` asks.
pub fn wanted_shard(version: u16, stream: u32) -> Option<usize> {
    ((stream & SHARD_BITS) as usize).checked_sub(1).filter(|_| version >= ONE_PORT_VERSION)
}

/// What a client says first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Greet<'a> {
    /// The oldest version that the client speaks.
    pub version_min: u16,
    /// The newest version that the client speaks.
    pub version_max: u16,
    /// The access token; empty for none. At most 1,024 bytes.
    pub token: &'a [u8],
}

impl<'a> Greet<'a> {
    /// A greeting for every version that this crate speaks.
    pub fn new(token: &'a [u8]) -> Self {
        Self { version_min: VERSION_MIN, version_max: VERSION, token }
    }

    /// Reads the body of a greeting.
    ///
    /// The magic and the versions stand where they stand in every version; what follows them is
    /// read only if a known version is offered, so that a newer client learns why it is turned
    /// away.
    pub fn decode(body: &'a [u8]) -> Result<Self, Rejection> {
        let mut reader = Reader::new(body);
        if reader.bytes(MAGIC.len())? != MAGIC {
            return Err(Rejection::malformed("the greeting does not start with RWAY"));
        }
        let (version_min, version_max) = (reader.u16()?, reader.u16()?);
        if version_min > version_max {
            return Err(Rejection::malformed("the oldest version is above the newest"));
        }
        Self { version_min, version_max, token: &[] }.agree()?;
        let token_length = usize::from(reader.u16()?);
        reader.reserved(2)?;
        if token_length > TOKEN_BYTES_MAX {
            return Err(Rejection::malformed("the token is longer than 1,024 bytes"));
        }
        let token = reader.bytes(token_length)?;
        reader.end()?;
        Ok(Self { version_min, version_max, token })
    }

    /// Appends the body of a greeting.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MAGIC);
        out.u16s([self.version_min, self.version_max, self.token.len() as u16, 0]);
        out.extend_from_slice(self.token);
    }

    /// The newest version that both sides know, if there is one.
    pub fn agree(&self) -> Result<u16, Rejection> {
        let version = self.version_max.min(VERSION);
        if version >= self.version_min.max(VERSION_MIN) {
            Ok(version)
        } else {
            Err(Rejection::new(Code::UnsupportedVersion, "this server speaks versions 1 to 6"))
        }
    }
}

/// The clients that name themselves in the stream of their greeting:
///
/// ```text
///   31         30     28 27   24 23   16 15    10 9         0
///  | optional | 1 to 3  | major | minor | patch  | shard + 1 |
/// ```
const CLIENTS: [&str; 3] = ["rust", "python", "go"];
const SHARD_BITS: u32 = (1 << 10) - 1;

/// Returns the bits of the stream that name this version of the Rust client.
pub fn rust_client() -> u32 {
    let parts = env!("CARGO_PKG_VERSION").split(['.', '-']).map(|it| it.parse().unwrap_or(0));
    parts.zip([24, 16, 10]).fold(1 << 28, |bits, (part, shift): (u32, _)| bits | part << shift)
}

/// Returns the client and the version that the stream of a greeting names, or nothing.
pub fn client_name(stream: u32) -> String {
    let [major, minor, patch] = [stream >> 24 & 0xf, stream >> 16 & 0xff, stream >> 10 & 0x3f];
    let name = CLIENTS.get((stream >> 28 & 7).wrapping_sub(1) as usize);
    name.map(|name| format!("ringway-{name}/{major}.{minor}.{patch}")).unwrap_or_default()
}

/// Identifies the cluster of a server. The default is that of a single server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClusterId {
    /// Another number for each cluster that is created or recovered.
    pub id: u64,
    /// When its queues were created, in milliseconds since 1970. A recovery keeps this.
    pub created_ms: u64,
}

/// Identifies the server that answers a greeting.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct ServerId {
    /// When its data directory was created, in milliseconds since 1970; 0 without one.
    pub data_ms: u64,
    /// The host of a cluster whose shard answers; 0 for a single server.
    pub host: u64,
    /// The host at which the connection has arrived. A follower passes it on to `host`.
    pub via: u64,
    /// A random number that the shards of a host share until they start again.
    pub start: u64,
    /// The version of the program.
    pub program: String,
    /// For each shard, the address at which clients reach its host; empty for a single server.
    pub shard_hosts: Vec<String>,
}

/// What the server answers: everything that a client needs to stay within the limits.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Welcome {
    /// The version that both sides speak from now on.
    pub version: u16,
    /// The shard that serves this connection.
    pub shard: u16,
    /// Longest body of one frame, in bytes.
    pub frame_bytes_max: u32,
    /// Longest payload of one message, in bytes.
    pub payload_bytes_max: u32,
    /// Most messages that one take returns.
    pub take_messages_max: u32,
    /// Most requests in flight on this connection; more are read later, not refused.
    pub requests_in_flight_max: u32,
    /// Most bytes of replies that waiting takes of this connection may promise.
    pub wait_bytes_max: u32,
    /// After this long without a sign of life, the server probes; after twice as long it closes.
    pub heartbeat_ms: u32,
    /// The number of shards.
    pub shards: usize,
    /// The number of the shard that runs each partition. Version 1 does not send it: then the
    /// partitions are taken to be the shards.
    pub partitions: Vec<u8>,
    /// The cluster of the server, since version 3.
    pub cluster: ClusterId,
    /// The addresses at which clients reach its hosts, as `host:port`, since version 5.
    pub hosts: Vec<String>,
    /// The server that answers, since version 6.
    pub server: ServerId,
}

impl Welcome {
    /// The number of the shard that runs a partition; `None` if there is no such partition.
    pub fn shard_of(&self, partition: usize) -> Option<usize> {
        self.partitions.get(partition).map(|shard| usize::from(*shard))
    }

    /// The number of the shard that has the queues with this name.
    pub fn shard_named(&self, name: &str) -> usize {
        let partition = partition_of(name, self.partitions.len());
        self.partitions[partition].into()
    }

    /// Reads the body of the reply to a greeting.
    pub fn decode(body: &[u8]) -> Result<Self, Rejection> {
        let mut reader = Reader::new(body);
        let (version, shard) = (reader.u16()?, reader.u16()?);
        let mut welcome = Self {
            version,
            shard,
            frame_bytes_max: reader.u32()?,
            payload_bytes_max: reader.u32()?,
            take_messages_max: reader.u32()?,
            requests_in_flight_max: reader.u32()?,
            wait_bytes_max: reader.u32()?,
            heartbeat_ms: reader.u32()?,
            ..Self::default()
        };
        let shards = usize::from(reader.u16()?);
        reader.reserved(2)?;
        if shards == 0 || shards > SHARDS_MAX || usize::from(shard) >= shards {
            return Err(Rejection::malformed("the welcome names an impossible shard"));
        }
        welcome.shards = shards;
        // Each shard has a text here, which clients ignore.
        read_addresses(&mut reader, shards)?;
        if version >= 2 {
            let partitions = usize::from(reader.u16()?);
            reader.reserved(2)?;
            welcome.partitions = reader.bytes(partitions)?.to_vec();
            let known = |shard: &u8| usize::from(*shard) < shards;
            if partitions == 0 || !welcome.partitions.iter().all(known) {
                return Err(Rejection::malformed("the welcome names an impossible partition"));
            }
        } else {
            welcome.partitions = (0..shards).map(|shard| shard as u8).collect();
        }
        if version >= 3 {
            welcome.cluster = ClusterId { id: reader.u64()?, created_ms: reader.u64()? };
        }
        let count = if version >= 5 { reader.u8()? } else { 0 };
        welcome.hosts = read_addresses(&mut reader, count.into())?;
        if version >= ONE_PORT_VERSION {
            welcome.server = ServerId {
                data_ms: reader.u64()?,
                host: reader.u64()?,
                via: reader.u64()?,
                start: reader.u64()?,
                program: read_addresses(&mut reader, 1)?.concat(),
                shard_hosts: read_addresses(&mut reader, shards)?,
            };
        }
        reader.end()?;
        Ok(welcome)
    }

    /// Appends the body of the reply to a greeting, with up to 255 hosts.
    ///
    /// An address over 255 bytes is written as none: a part of it would name another host.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.u16s([self.version, self.shard]);
        out.u32s([
            self.frame_bytes_max,
            self.payload_bytes_max,
            self.take_messages_max,
            self.requests_in_flight_max,
            self.wait_bytes_max,
            self.heartbeat_ms,
        ]);
        out.u16s([self.shards as u16, 0]);
        out.resize(out.len() + self.shards, 0);
        if self.version >= 2 {
            out.u16s([self.partitions.len() as u16, 0]);
            out.extend_from_slice(&self.partitions);
        }
        if self.version >= 3 {
            out.u64s([self.cluster.id, self.cluster.created_ms]);
        }
        if self.version >= 5 {
            let count = u8::try_from(self.hosts.len()).unwrap_or(u8::MAX);
            out.push(count);
            write_addresses(&self.hosts[..count.into()], out);
        }
        if self.version >= ONE_PORT_VERSION {
            let server = &self.server;
            out.u64s([server.data_ms, server.host, server.via, server.start]);
            write_addresses(std::slice::from_ref(&server.program), out);
            let mut shard_hosts = server.shard_hosts.clone();
            shard_hosts.resize(self.shards, String::new());
            write_addresses(&shard_hosts, out);
        }
    }
}

fn read_addresses(reader: &mut Reader<'_>, count: usize) -> Result<Vec<String>, Rejection> {
    let read = |_| {
        let length = usize::from(reader.u8()?);
        Ok(text(reader.bytes(length)?)?.to_owned())
    };
    (0..count).map(read).collect()
}

fn write_addresses(addresses: &[String], out: &mut Vec<u8>) {
    for address in addresses {
        let length = u8::try_from(address.len()).unwrap_or(0);
        out.push(length);
        out.extend_from_slice(&address.as_bytes()[..usize::from(length)]);
    }
}
