//! RabbitMQ: classic or quorum queues, publisher confirms, and consumers that acknowledge.
//!
//! Each connection has a queue of its own, so that it gets as many messages as it has put. The
//! server confirms and acknowledges many messages at once where it can.
//!
//! A classic queue of version 4 confirms a message without a sync. So synced messages go to quorum
//! queues, also on a single server.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use super::amqp::{call, expect, message, method, next, payload, text};
use super::early::Early;
use super::host::{HostServer, Port, Safety, answers, find, listens, pinned, server_command};
use super::wire::{Answers, Wire, unexpected};
use super::{Counts, Id, Once, Peer, PeerRun};
use crate::suite::failed;
use ringway_measure::runner::figure::Failure;
use ringway_measure::runner::server::Folder;
use ringway_measure::runner::subject::Bench;

/// The version of the protocol, and the frame with which the server answers.
const HELLO: (&str, &str) = ("AMQP\0\0\u{9}\u{1}", "\u{1}\0\0");
/// The one channel of a connection; methods of the connection itself have channel 0.
const CHANNEL: u16 = 1;
/// Flags of a declaration: the queue must exist already; the queue survives a restart.
const ONLY_ASKS: u8 = 1;
const DURABLE: u8 = 2;
/// The secret by which the members of a cluster know each other.
static COOKIE: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));
/// The options of a classic queue and of a quorum queue, as tables.
const CLASSIC: &[u8] = b"\0\0\0\0";
const QUORUM: &[u8] = b"\0\0\0\x18\x0cx-queue-typeS\0\0\0\x06quorum";

/// RabbitMQ with the protocol AMQP 0.9.1.
pub(super) struct Rabbit {
    /// Arguments with which this connection publishes.
    publish: Vec<u8>,
    /// 2 for messages that are stored, 1 for others.
    delivery_mode: u8,
    confirms: Confirms,
}

impl Peer for Rabbit {
    fn open(wire: &mut Wire) -> Result<Self, Failure> {
        wire.outgoing.extend_from_slice(HELLO.0.as_bytes());
        wire.send()?;
        expect(&mut wire.answers, (10, 10))?;
        // No properties; a user and a password that only connections of this host may use.
        let plain = b"\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US";
        method(&mut wire.outgoing, 0, (10, 11), plain);
        wire.send()?;
        let mut limits = expect(&mut wire.answers, (10, 30))?;
        // All limits as the server says, and no heartbeats: the last two bytes.
        limits.iter_mut().rev().take(2).for_each(|byte| *byte = 0);
        method(&mut wire.outgoing, 0, (10, 31), &limits);
        call(wire, 0, (10, 40), b"\x01/\0\0")?;
        call(wire, CHANNEL, (20, 10), b"\0")?;
        Ok(Self { publish: Vec::new(), delivery_mode: 1, confirms: Confirms::default() })
    }

    fn prepare(&mut self, wire: &mut Wire, run: &PeerRun) -> Result<(), Failure> {
        let (flags, options) = match run.safety {
            Safety::Memory => (0, CLASSIC),
            Safety::Written => (DURABLE, CLASSIC),
            Safety::Synced | Safety::Replicated => (DURABLE, QUORUM),
        };
        (0..run.connections)
            .try_for_each(|number| declare(wire, number, flags, options).map(|_| ()))
    }

    fn join(&mut self, wire: &mut Wire, number: u32, run: &PeerRun) -> Result<(), Failure> {
        let queue = queue(number);
        // The default exchange, whose routing key is the name of a queue; no flags.
        self.publish = [b"\0\0\0", &queue[..], b"\0"].concat();
        self.delivery_mode = if run.safety == Safety::Memory { 1 } else { 2 };
        call(wire, CHANNEL, (85, 10), b"\0")?;
        if run.takes {
            // The server chooses the name of the consumer; no flags, no options.
            call(wire, CHANNEL, (60, 20), &[b"\0\0", &queue[..], b"\0\0\0\0\0\0"].concat())?;
        }
        Ok(())
    }

    fn put(&mut self, out: &mut Vec<u8>, messages: &mut Once, count: u32) {
        for _ in 0..count {
            method(out, CHANNEL, (60, 40), &self.publish);
            message(out, CHANNEL, self.delivery_mode, messages.next());
        }
    }

    /// Reads a confirm, or a message.
    fn read(&mut self, answers: &mut Answers, early: &mut Early) -> Result<(), Failure> {
        match next(answers)? {
            ((60, 80), arguments) => {
                let Some((number, &[multiple])) = arguments.split_first_chunk() else {
                    return Err(unexpected("a short answer", "a confirm"));
                };
                early.confirmed +=
                    self.confirms.add(u64::from_be_bytes(*number), multiple & 1 == 1);
            }
            ((60, 60), arguments) => {
                // The number of the message follows the name of the consumer.
                let after = arguments.first().map_or(0, |length| 1 + usize::from(*length));
                let number = arguments.get(after..).and_then(<[u8]>::first_chunk);
                let number = number.ok_or_else(|| unexpected("a short answer", "a message"))?;
                let id = (u64::from_be_bytes(*number), 0);
                early.push(id, payload(answers)?);
            }
            (method, _) => {
                return Err(unexpected(&format!("{method:?}"), "a confirm or a message"));
            }
        }
        Ok(())
    }

    /// All up to the last one; earlier ones were acknowledged before.
    fn settle(&mut self, out: &mut Vec<u8>, ids: &[Id]) {
        if let Some((last, _)) = ids.last() {
            method(out, CHANNEL, (60, 80), &[&last.to_be_bytes()[..], &[1]].concat());
        }
    }

    /// Messages without an acknowledgement return to their queue when the channel is closed.
    fn leave(&mut self, wire: &mut Wire) -> Result<(), Failure> {
        call(wire, CHANNEL, (20, 40), b"\0\0\0\0\0\0\0").map(|_| ())
    }

    fn check_end(&mut self, wire: &mut Wire, run: &PeerRun, counts: Counts) -> Result<(), Failure> {
        let Counts { put, settled } = counts;
        let left = (0..run.connections).map(|number| declare(wire, number, ONLY_ASKS, CLASSIC));
        let left = left.sum::<Result<u64, Failure>>()?;
        if left == put - settled {
            return Ok(());
        }
        Err(unexpected(&format!("{left} messages are left"), &(put - settled).to_string()))
    }
}

/// Starts the server, and Erlang's register of names: the server would start one that outlives it.
pub(super) fn start(bench: &Bench, safety: Safety) -> Result<HostServer, Failure> {
    let program = program()?;
    let port = Port::reserve()?;
    let names = port.number;
    let mut register = pinned(bench.cpus.client, "epmd");
    register.env("ERL_EPMD_ADDRESS", "127.0.0.1").args(["-port", &names.to_string()]);
    let register = HostServer::spawn("epmd", register, vec![port], listens)?;
    let members = safety.servers();
    (0..members).try_fold(register, |before, member| {
        let server = server_command(&program, bench, safety);
        let folder = Folder::on_disk(bench)?;
        let server = start_member(server, member, names, &folder)?.with(Some(folder), Some(before));
        if members > 1 {
            // A member that fails to join serves alone, and lacks this queue of the first member.
            let mut wire = Wire::connect(server.port)?;
            Rabbit::open(&mut wire)?;
            declare(&mut wire, u32::MAX, if member == 0 { DURABLE } else { ONLY_ASKS }, CLASSIC)?;
        }
        Ok(server)
    })
}

/// Returns the version of the server, which is in the name of its main plugin.
pub(super) fn version() -> Result<String, Failure> {
    let plugins = program()?.with_file_name("../plugins");
    let mut names = fs::read_dir(&plugins)?.flatten().map(|entry| entry.file_name());
    let version = names.find_map(|name| Some(name.to_str()?.strip_prefix("rabbit-")?.to_owned()));
    version.ok_or_else(|| failed(format!("{} lacks the plugin rabbit", plugins.display())))
}

/// Returns the script that starts the server. Packages link its name to a wrapper beside it, which
/// starts only the one server of the host.
fn program() -> Result<PathBuf, Failure> {
    let wrapper = find("rabbitmq-server", "apt-get install rabbitmq-server")?.canonicalize()?;
    Ok(wrapper.with_file_name("rabbitmq-server").canonicalize()?)
}

/// Starts a server that finds the others in the register at the port `names`.
fn start_member(
    mut server: Command,
    member: u32,
    names: u16,
    folder: &Folder,
) -> Result<HostServer, Failure> {
    fs::create_dir_all(folder.data())?;
    for name in ["HOME", "RABBITMQ_MNESIA_BASE", "RABBITMQ_LOG_BASE"] {
        server.env(name, folder.data());
    }
    // Files that do not exist: the host's own server may have settings.
    for name in ["CONFIG_FILE", "CONF_ENV_FILE", "ENABLED_PLUGINS_FILE"] {
        server.env(format!("RABBITMQ_{name}"), folder.data().join("none"));
    }
    if member > 0 {
        let settings = folder.data().join("member.conf");
        // Version 4 ignores a list that lacks the member itself.
        let mut text = "cluster_formation.peer_discovery_backend = classic_config\n".to_owned();
        for at in 0..=member {
            text +=
                &format!("cluster_formation.classic_config.nodes.{at} = ringway{at}@localhost\n");
        }
        fs::write(&settings, text)?;
        server.env("RABBITMQ_CONFIG_FILE", settings);
    }
    let mut cookie = OpenOptions::new();
    let cookie = cookie.write(true).create_new(true).mode(0o400);
    write!(cookie.open(folder.data().join(".erlang.cookie"))?, "{}", *COOKIE)?;
    let ports = vec![Port::reserve()?, Port::reserve()?];
    server.envs([
        ("ERL_EPMD_ADDRESS", "127.0.0.1"),
        ("ERL_EPMD_PORT", &names.to_string()),
        ("RABBITMQ_NODENAME", &format!("ringway{member}@localhost")),
        ("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1"),
        ("RABBITMQ_NODE_PORT", &ports[0].number.to_string()),
        ("RABBITMQ_DIST_PORT", &ports[1].number.to_string()),
        ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "-kernel inet_dist_use_interface {127,0,0,1}"),
        // The script becomes the server, so the child's id is the server's.
        ("RUNNING_UNDER_SYSTEMD", "true"),
    ]);
    HostServer::spawn("rabbitmq-server", server, ports, |port| answers(port, HELLO))
}

/// The name of a connection's queue.
fn queue(number: u32) -> Vec<u8> {
    text(&format!("q{number}"))
}

/// Makes a queue, and returns how many messages are ready in it.
fn declare(wire: &mut Wire, number: u32, flags: u8, options: &[u8]) -> Result<u64, Failure> {
    let queue = queue(number);
    let arguments = [b"\0\0", &queue[..], &[flags], options].concat();
    let told = call(wire, CHANNEL, (50, 10), &arguments)?;
    let count = told.get(queue.len()..).and_then(<[u8]>::first_chunk);
    let count = count.ok_or_else(|| unexpected("a short answer", "a count of messages"))?;
    Ok(u64::from(u32::from_be_bytes(*count)))
}

/// Which puts of a channel were confirmed: the server may confirm them one by one in any order, or
/// all up to one.
#[derive(Default)]
struct Confirms {
    /// All puts up to this number.
    up_to: u64,
    /// Single ones after it.
    beyond: BTreeSet<u64>,
}

impl Confirms {
    /// Returns how many puts are newly confirmed.
    fn add(&mut self, number: u64, is_multiple: bool) -> u64 {
        let before = self.up_to + self.beyond.len() as u64;
        if is_multiple {
            self.up_to = self.up_to.max(number);
            self.beyond = self.beyond.split_off(&(self.up_to + 1));
        } else if number > self.up_to {
            self.beyond.insert(number);
        }
        while self.beyond.remove(&(self.up_to + 1)) {
            self.up_to += 1;
        }
        self.up_to + self.beyond.len() as u64 - before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_put_is_confirmed_once() {
        let mut confirms = Confirms::default();
        for (number, is_multiple, wanted) in [
            (1, false, 1),
            (3, false, 1),
            (5, false, 1),
            (4, true, 2),
            (4, false, 0),
            (7, true, 2),
            (9, false, 1),
            (8, false, 1),
        ] {
            assert_eq!(confirms.add(number, is_multiple), wanted, "{number} {is_multiple}");
        }
        assert_eq!((confirms.up_to, confirms.beyond.len()), (9, 0));
    }
}
