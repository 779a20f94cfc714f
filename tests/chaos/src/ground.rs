//! What lasts from round to round: the server, the way to it, and numbers for clients.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use ringway_chaos::crew;
use ringway_chaos::proxy::{Proxy, Treatment};
use ringway_checker::chance::Chance;
use ringway_client::{Client, Options};
use rustix::process::Signal;

use crate::room::Room;
use crate::server::{Launch, Server};
use crate::storage::Disk;

/// Ports that the kernel does not assign by itself, so that a server finds its own free again.
const FIRST_PORT: u32 = 25_000;
const PORTS: u32 = 7_000;
/// Choices of a port before this gives up.
const CHOICES: u32 = 50;
/// What connections suffer while the way is bad, at most.
const DELAY_MAX_US: usize = 50_000;
const PIECE_MAX: usize = 2_048;

/// Which server is to be started, and how.
pub struct Recipe {
    /// The program that serves, and its flags.
    pub launch: Launch,
    /// Its shards: the most that it has when it stores its queues.
    pub shards: u16,
    /// The directory for its queues, in which it does not always store them.
    pub data: PathBuf,
}

/// The server and the way to it.
pub struct Ground {
    recipe: Recipe,
    /// The address of the server itself.
    pub address: SocketAddr,
    /// Whether the server stores its queues, so that the next one has them.
    pub stores: bool,
    /// The way that clients take.
    pub proxy: Proxy,
    /// While the way is bad: what new connections suffer is drawn from this.
    pub weather: Arc<Mutex<Option<Chance>>>,
    /// The server of now.
    pub server: Server,
    /// Where its memory can be limited, or why that is not possible here.
    pub room: Result<Room, String>,
    /// The file system of its directory, if that has one of its own.
    pub disk: Option<Disk>,
    /// How far its wall clock is ahead of the host's, in seconds.
    pub ahead_s: i64,
    members: u64,
}

impl Recipe {
    fn spawn(
        &self,
        place: (SocketAddr, u16),
        stores: bool,
        room: &Result<Room, String>,
    ) -> Result<Server, String> {
        let data = stores.then_some(self.data.as_path());
        Server::spawn(&self.launch.program, place, data, &self.launch.more, room.as_ref().ok())
    }
}

impl Ground {
    /// Starts a server on ports that are free.
    pub fn new(recipe: Recipe, stores: bool) -> Result<Self, String> {
        let (room, shards) = (Room::make(), recipe.shards);
        let weather = Arc::new(Mutex::new(None));
        let mut refused = String::new();
        for choice in 0..CHOICES {
            // Other runs on this host begin elsewhere.
            let place = (std::process::id() + choice) % PORTS;
            let port = (FIRST_PORT + place) as u16;
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            let treatment = Arc::clone(&weather);
            let treat = move || treat(&mut treatment.lock().expect("nobody panics with it"));
            let proxy = match Proxy::open(address, treat) {
                Ok(proxy) => proxy,
                Err(error) => {
                    refused = format!("no way to {address}: {error}");
                    continue;
                }
            };
            let server = recipe.spawn((address, shards), stores, &room);
            match server.and_then(Server::serving) {
                Ok(server) => {
                    return Ok(Self {
                        recipe,
                        address,
                        stores,
                        proxy,
                        weather,
                        server,
                        room,
                        disk: None,
                        ahead_s: 0,
                        members: 0,
                    });
                }
                Err(sentence) if sentence.contains("in use") => refused = sentence,
                Err(sentence) => return Err(sentence),
            }
        }
        Err(refused)
    }

    /// Lets a server take over that stores its queues, or one that does not, unless it is there.
    pub fn store(&mut self, stores: bool) -> Result<(), String> {
        if self.stores == stores {
            return Ok(());
        }
        self.server.signal(Signal::KILL);
        self.server.end()?;
        (self.stores, self.ahead_s) = (stores, 0);
        self.start_again(self.recipe.shards)
    }

    /// Starts another server in the place of one that has ended.
    pub fn start_again(&mut self, shards: u16) -> Result<(), String> {
        let server = self.recipe.spawn((self.address, shards), self.stores, &self.room)?;
        self.server = server.serving()?;
        Ok(())
    }

    /// Starts another server and kills it after so long, most often before it serves.
    pub fn start_in_vain(&self, shards: u16, after: Duration) -> Result<(), String> {
        let mut server = self.recipe.spawn((self.address, shards), self.stores, &self.room)?;
        thread::sleep(after);
        if server.has_ended() {
            let (status, said) = (server.end()?, server.said());
            return Err(format!("the server ended with {status} while it started: {said}"));
        }
        Ok(())
    }

    /// How many shards the next server has. The number may change where queues are stored.
    pub fn next_shards(&self, chance: &mut Chance) -> u16 {
        let most = self.recipe.shards;
        if self.stores { chance.between(1, most.into()) as u16 } else { most }
    }

    /// The files of the data directory whose names begin like this.
    pub fn stored_files(&self, prefix: &str) -> BTreeSet<String> {
        let files = fs::read_dir(&self.recipe.data).into_iter().flatten().flatten();
        let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.starts_with(prefix)).collect()
    }

    /// A client on a way that does not fail.
    pub fn direct(&self) -> Result<Client, String> {
        let patience = Duration::from_secs(30);
        let options = Options { shard_aware: false, reply_timeout: patience, ..Options::default() };
        let options = Options { token: self.recipe.launch.token.clone(), ..options };
        let client = crew::insist(|| Client::connect(&self.address.to_string(), &options));
        client.map_err(|error| format!("the server does not answer: {error}"))
    }

    /// A number for another client.
    pub fn number(&mut self) -> u64 {
        self.members += 1;
        self.members
    }
}

fn treat(weather: &mut Option<Chance>) -> Treatment {
    let Some(chance) = weather else { return Treatment::default() };
    Treatment {
        delay: Duration::from_micros(chance.magnitude(DELAY_MAX_US) as u64),
        piece: chance.magnitude(PIECE_MAX),
        end: None,
    }
}
