//! The sockets on which a plane listens.

use super::{PlaneConfig, StartError};
use crate::gateway::GatewayPorts;
use crate::machine::listeners::Listener;
use ringway_protocol::limits::SHARDS_MAX;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// The listeners of a plane.
#[derive(Debug)]
pub struct Ports {
    /// Their connections are distributed over the shards: the plane's own, then that of the gateway
    /// if it has one.
    pub shared: Vec<Listener>,
    /// One for each shard, or none.
    pub own: Vec<Listener>,
}

impl Ports {
    /// Checks a configuration, and binds its addresses.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn bind(config: &PlaneConfig) -> Result<Self, StartError> {
        if config.shards == 0 || config.shards > SHARDS_MAX {
            return Err(StartError::Config("the number of shards must be 1 to 256"));
        }
        config.defaults.check().map_err(|why| StartError::Config(why.sentence))?;
        let heartbeat = Duration::from_millis(config.heartbeat_ms);
        let bind = |address: SocketAddr| {
            Listener::bind(address, heartbeat)
                .map_err(|source| StartError::Bind { address, source })
        };
        let mut shared = vec![bind(config.listen)?];
        if let GatewayPorts::Own(address) = config.gateway_ports {
            shared.push(bind(address)?);
        }
        let Some(first) = config.shard_listen else { return Ok(Self { shared, own: Vec::new() }) };
        let own = (0..config.shards).map(|shard| {
            let mut address = first;
            if first.port() != 0 {
                let port = usize::from(first.port()) + shard;
                let port = u16::try_from(port)
                    .map_err(|_| StartError::Config("the shards' ports run past 65535"))?;
                address.set_port(port);
            }
            bind(address)
        });
        Ok(Self { shared, own: own.collect::<Result<_, _>>()? })
    }

    /// Returns the shards' addresses that clients should use; empty texts if the shards have none.
    pub fn advertised(&self, config: &PlaneConfig) -> Vec<String> {
        let text = |address: SocketAddr| match &config.advertise {
            Some(host) => format!("{host}:{}", address.port()),
            None => address.to_string(),
        };
        let mut texts: Vec<_> = self.own.iter().map(Listener::address).map(text).collect();
        texts.resize(config.shards, String::new());
        texts
    }

    /// Returns other handles of the same sockets.
    ///
    /// # Errors
    /// If the process has no descriptor left.
    pub fn duplicate(&self) -> io::Result<Self> {
        let all = |listeners: &[Listener]| -> io::Result<Vec<Listener>> {
            listeners.iter().map(Listener::duplicate).collect()
        };
        Ok(Self { shared: all(&self.shared)?, own: all(&self.own)? })
    }
}
