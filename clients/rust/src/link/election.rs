//! Follows the elections of a cluster, whose greetings name its hosts.
//!
//! A host that is frozen or cut off ends no connection. So a client whose reply is late asks the
//! other hosts, which answer as soon as they have a leader.

use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use ringway_protocol::greeting::ClusterId;

use super::state::{ClientState, State};
use crate::blocking::socket::{Greeted, greeted, greeted_by};
use crate::error::Error;
use crate::options::Options;
use crate::wire::server::Server;

/// The silence after which a connection to a cluster is tested with a ping.
const QUIET: Duration = Duration::from_millis(500);
/// How long a ping or a greeting may take before other hosts are asked.
const LATE: Duration = Duration::from_millis(250);
/// How long the own host has to greet, if another one does so for the same leader.
const GRACE: Duration = Duration::from_millis(500);
/// How long other hosts may take after the own address has failed. They may be out of reach.
const OTHERS: Duration = Duration::from_millis(500);
/// The interval at which a connection looks for the result of its inquiry.
const LOOK: Duration = Duration::from_millis(20);
/// The own address may stand for all hosts. An inquiry greets it so often at once, and at most.
const OWN_GREETINGS: (usize, usize) = (3, 8);
/// The further connections to an address that begin together while none has greeted.
const RIVALS: usize = 3;
/// A client that knows fewer hosts asks for them again, with pauses that double within this range.
const HOSTS_ENOUGH: usize = 3;
const LEARN_PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(60));

/// What a client knows about the hosts of its cluster.
#[derive(Debug, Default)]
pub(crate) struct Hosts(Mutex<Known>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    /// The cluster that last answered at the address that the program gave.
    pub cluster: Option<ClusterId>,
    /// The [`Server::dataset`] of that answer.
    pub dataset: Option<u64>,
    /// The hosts that the program gave, if these are several, and those that the cluster has named.
    pub given: Vec<String>,
    pub named: Vec<String>,
    /// Whether a thread runs [`learn_hosts`].
    is_learning: bool,
}

impl Hosts {
    pub fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Greets a cluster again while it names few hosts. The other ones may have yet to join or start,
/// and a client cannot ask for them any more when its own host has failed.
pub(crate) fn learn_hosts(address: &str, options: &Options, state: &Arc<ClientState>) {
    let mut known = state.hosts.known();
    if known.is_learning || !(1..HOSTS_ENOUGH).contains(&known.named.len()) {
        return;
    }
    let (address, weak) = (address.to_owned(), Arc::downgrade(state));
    let options = Options { observer: None, ..options.clone() };
    let learn = move || {
        let mut pause = LEARN_PAUSES.0;
        loop {
            thread::sleep(pause);
            pause = LEARN_PAUSES.1.min(pause * 2);
            let Some(state) = weak.upgrade() else { return };
            let cluster = state.hosts.known().cluster;
            let is_ready = state.get() == State::Ready;
            let found = is_ready.then(|| greeted(&address, &options, cluster));
            let mut known = state.hosts.known();
            if let Some(Ok(Greeted { server: found, .. })) =
                found.filter(|_| known.named.len() < HOSTS_ENOUGH)
            {
                known.named.extend(
                    found
                        .welcome
                        .hosts
                        .into_iter()
                        .filter(|_| Some(found.welcome.cluster) == cluster),
                );
                known.named.sort();
                known.named.dedup();
            }
            known.is_learning = is_ready && known.named.len() < HOSTS_ENOUGH;
            if !known.is_learning {
                return;
            }
        }
    };
    known.is_learning = thread::Builder::new().name("ringway-hosts".into()).spawn(learn).is_ok();
}

/// A connection, or why there is none. The flag is true for the client's own address.
type Answer = (bool, Result<Greeted, Error>);

fn ask(
    tell: &Sender<Answer>,
    is_own: bool,
    greet: impl FnOnce() -> Result<Greeted, Error> + Send + 'static,
) -> bool {
    let (tell, thread) = (tell.clone(), thread::Builder::new().name("ringway-connect".into()));
    // A connection that comes too late is closed.
    thread.spawn(move || _ = tell.send((is_own, greet()))).is_ok()
}

/// Greets other hosts, and returns how many answers will come. Those of another cluster are errors.
fn ask_others<'a>(
    tell: &Sender<Answer>,
    hosts: impl Iterator<Item = &'a String>,
    cluster: Option<ClusterId>,
    options: &Options,
) -> usize {
    let greet = |host: &String| {
        let (host, options) = (host.clone(), Options { observer: None, ..options.clone() });
        usize::from(ask(tell, false, move || {
            let ours = Some(greeted_by(&host, &options)?)
                .filter(|it| Some(it.server.welcome.cluster) == cluster);
            ours.ok_or_else(|| Error::Unusable("the host belongs to another cluster".to_owned()))
        }))
    };
    hosts.map(greet).sum()
}

/// Connects to an address. If that fails or takes long, other hosts of its cluster are tried too.
/// So is the address again, with growing pauses: it may stand for all hosts, of which one hangs.
pub(crate) fn connect(address: &str, options: &Options, known: &Known) -> Result<Greeted, Error> {
    let is_new = |host: &&String| !address.split(',').any(|given| given == *host);
    let ((tell, told), cluster, began) = (mpsc::channel(), known.cluster, Instant::now());
    let greet = |is_own, options: Options| {
        let address = address.to_owned();
        ask(&tell, is_own, move || greeted(&address, &options, cluster))
    };
    if !greet(true, options.clone()) {
        return greeted(address, options, cluster);
    }
    let (mut others, has_others) =
        (known.named.iter().filter(is_new), known.named.iter().any(|it| is_new(&it)));
    let (mut until, mut failure, mut awaited) = (began + LATE, None, 1);
    loop {
        match told.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok((_, Ok(greeted))) => return Ok(greeted),
            Ok((true, Err(error))) if !has_others || !error.may_pass() => return Err(error),
            Ok((true, Err(error))) => {
                (until, failure, awaited) = (Instant::now() + OTHERS, Some(error), awaited - 1);
            }
            Ok((false, Err(_))) => awaited -= 1,
            Err(_) if failure.is_some() => awaited = 0,
            Err(_) => {
                until = Instant::now() + began.elapsed();
                for _ in (0..RIVALS).filter(|_| !address.contains(',')) {
                    awaited +=
                        usize::from(greet(false, Options { observer: None, ..options.clone() }));
                }
            }
        }
        awaited += ask_others(&tell, others.by_ref(), cluster, options);
        if let Some(error) = failure.take_if(|_| awaited == 0) {
            return Err(error);
        }
    }
}

/// What a silent connection has to do.
pub(crate) enum Verdict {
    Wait,
    Ping,
    /// End, after so long a silence.
    End(Duration),
}

/// Decides whether the server of a connection is still there.
#[derive(Debug)]
pub(crate) struct Liveness {
    /// When data arrived last, or when the first request after a pause was sent.
    pub heard: Instant,
    /// When a ping was sent, if no data has arrived since.
    asked: Option<Instant>,
    /// The silence after which a ping is sent.
    quiet: Duration,
    inquiry: Option<Inquiry>,
    server: Server,
    options: Arc<Options>,
    state: Arc<ClientState>,
}

/// Greetings to all hosts, the own one included.
#[derive(Debug)]
struct Inquiry {
    answers: Receiver<Answer>,
    tell: Sender<Answer>,
    began: Instant,
    /// How often the own address was greeted, and whether another host has answered there.
    own_greetings: usize,
    is_shared: bool,
    /// The greeting of another host, and whether the own one has answered.
    other: Option<Server>,
    is_own_there: bool,
}

impl Liveness {
    pub fn new(greeted: &Greeted, options: &Arc<Options>, state: &Arc<ClientState>) -> Self {
        let is_cluster =
            !greeted.server.welcome.hosts.is_empty() || !state.hosts.known().given.is_empty();
        let quiet = if is_cluster { options.heartbeat.min(QUIET) } else { options.heartbeat };
        Self {
            heard: Instant::now(),
            asked: None,
            quiet,
            inquiry: None,
            server: greeted.server.clone(),
            options: Arc::clone(options),
            state: Arc::clone(state),
        }
    }

    /// Notes that data has arrived, or that none was expected so far.
    #[inline]
    pub fn hear(&mut self) {
        (self.heard, self.asked, self.inquiry) = (Instant::now(), None, None);
    }

    /// Returns true if the connection has been unused for a while, and not only silent.
    pub fn has_paused(&self) -> bool {
        self.heard.elapsed() >= self.asked.map_or(self.quiet, |_| self.options.heartbeat * 3)
    }

    /// Returns when to [`Liveness::look`] again, unless data arrives.
    pub fn next_look(&self) -> Instant {
        match self.asked {
            None => self.heard + self.quiet,
            Some(asked) if self.quiet > QUIET => asked + self.options.heartbeat,
            Some(_) => Instant::now() + LOOK,
        }
    }

    /// Judges a connection on which nothing has arrived.
    pub fn look(&mut self) -> Verdict {
        let (silence, heartbeat) = (self.heard.elapsed(), self.options.heartbeat);
        let Some(waited) = self.asked.map(|asked| asked.elapsed()) else {
            self.asked = (silence >= self.quiet).then(Instant::now);
            return if self.asked.is_some() { Verdict::Ping } else { Verdict::Wait };
        };
        let is_dead = waited >= heartbeat && silence / 2 >= heartbeat;
        if is_dead || waited >= LATE && self.is_replaced() {
            Verdict::End(silence)
        } else {
            Verdict::Wait
        }
    }

    /// Returns true if the cluster continues without the peer.
    fn is_replaced(&mut self) -> bool {
        // An election can take longer than a greeting may.
        self.inquiry.take_if(|it| it.began.elapsed() > self.options.connect_timeout + GRACE);
        if self.inquiry.is_none() {
            self.inquiry = self.inquire();
        }
        let Some(mut inquiry) = self.inquiry.take() else { return false };
        while let Ok((is_own, answer)) = inquiry.answers.try_recv() {
            match answer.map(|greeted| greeted.server) {
                Ok(found) if found.has_same_path(&self.server) => {
                    inquiry.is_own_there = true;
                }
                Ok(found) if found.welcome.cluster == self.server.welcome.cluster => {
                    (inquiry.other, inquiry.is_shared) = (Some(found), inquiry.is_shared || is_own);
                    if is_own && !inquiry.is_own_there && inquiry.own_greetings < OWN_GREETINGS.1 {
                        self.greet_own(&mut inquiry);
                    }
                }
                Err(Error::Refused { .. }) => inquiry.is_own_there |= is_own && !inquiry.is_shared,
                Ok(_) | Err(_) => {}
            }
        }
        // All greetings so far may hang at the silent host.
        let due = OWN_GREETINGS.0 + 2 * inquiry.began.elapsed().div_duration_f32(LATE) as usize;
        if self.may_be_shared()
            && !inquiry.is_own_there
            && inquiry.own_greetings < due.min(OWN_GREETINGS.1)
        {
            self.greet_own(&mut inquiry);
        }
        let is_late = inquiry.began.elapsed() >= GRACE;
        let is_newer = |other: &mut Server| is_late || other.places() != self.server.places();
        let other = inquiry.other.take_if(|other| !inquiry.is_own_there && is_newer(other));
        self.inquiry = Some(inquiry);
        other.map(|server| self.state.tell_of_election(server)).is_some()
    }

    fn inquire(&self) -> Option<Inquiry> {
        let Known { cluster, mut given, named, .. } = self.state.hosts.known().clone();
        given.extend(named);
        given.sort();
        given.dedup();
        // Hosts may all advertise the address of their load balancer.
        given.get(1).or(self.server.welcome.hosts.get(1))?;
        let ((tell, answers), began) = (mpsc::channel(), Instant::now());
        let (own_greetings, is_shared, other, is_own_there) = Default::default();
        let mut inquiry =
            Inquiry { answers, tell, began, own_greetings, is_shared, other, is_own_there };
        for _ in 0..if self.may_be_shared() { OWN_GREETINGS.0 } else { 1 } {
            self.greet_own(&mut inquiry).then_some(())?;
        }
        let others = given.iter().filter(|it| **it != self.server.address);
        ask_others(&inquiry.tell, others, cluster, &self.options);
        Some(inquiry)
    }

    /// Returns true if the own address may stand for all hosts.
    fn may_be_shared(&self) -> bool {
        let named = self.server.welcome.hosts.iter().filter(|host| **host == self.server.address);
        named.count() != 1
    }

    /// Returns false if the process cannot start a thread for that.
    fn greet_own(&self, inquiry: &mut Inquiry) -> bool {
        let own = self.server.address.clone();
        let options = Options { observer: None, ..Options::clone(&self.options) };
        inquiry.own_greetings += 1;
        ask(&inquiry.tell, true, move || greeted_by(&own, &options))
    }
}
