//! The table of requests: for each kind what it is about, which permissions it needs, whether it
//! may be repeated, and which codes can refuse it. Servers dispatch by it, clients repeat by it.
//!
//! Tests compare it with `docs/protocol-reference.md` and `docs/protocol.md`.

use crate::code::Code;

/// What a request is about, which decides where it is carried out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The connection that it came on.
    Connection,
    /// The queue of a name, which may not exist yet.
    Name,
    /// The queue whose id begins the body. In a stat, the id 0 stands for all shards.
    Queue,
    /// Several queues, or one queue and the bindings, which every shard knows.
    Queues,
    /// The whole server, one page at a time.
    Server,
}

/// What a user may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// Put messages to a queue.
    Put,
    /// Take messages of a queue, look at them and settle them.
    Take,
    /// Make, change, pause, empty and delete a queue, its groups and its bindings.
    Administer,
    /// See the figures of the whole server and all bindings.
    Operate,
}

impl Permission {
    /// The name, as users write it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Permission::Put => "put",
            Permission::Take => "take",
            Permission::Administer => "administer",
            Permission::Operate => "operate",
        }
    }
}

/// Declares the kinds of requests once: name, number, target, permissions, whether a client may
/// send the request again if its connection ended before the reply, and the codes that refuse it.
macro_rules! kinds {
    ($($(#[$doc:meta])*
       $name:ident = $number:literal, $target:ident, [$($permission:ident),*], $again:literal,
           [$($refusal:ident),*];)*) => {
        /// What a frame asks for; a reply has the same kind with
        /// [`REPLY`](crate::frame::REPLY) set.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
        #[repr(u8)]
        pub enum Kind { $($(#[$doc])* $name = $number,)* }

        impl Kind {
            /// Every kind, in the order of its number.
            pub const ALL: [Kind; [$($number),*].len()] = [$(Kind::$name),*];

            /// What a request of this kind is about.
            #[inline]
            pub const fn target(self) -> Target {
                match self { $(Kind::$name => Target::$target,)* }
            }

            /// All permissions that a request of this kind needs. If a request about a queue has
            /// none, any permission for the queue is enough.
            #[inline]
            pub const fn permissions(self) -> &'static [Permission] {
                match self { $(Kind::$name => &[$(Permission::$permission),*],)* }
            }

            /// Returns true if a client may send a request of this kind again when its connection
            /// ended before the reply. A take that acknowledges its messages at once is an
            /// exception: repeating it can lose messages.
            #[inline]
            pub const fn is_repeatable(self) -> bool {
                match self { $(Kind::$name => $again,)* }
            }

            /// The codes that can refuse a request of this kind, in the order of their numbers. A
            /// body that does not fit the kind is `InvalidOption`. A connection whose greeting is
            /// refused ends with a goodbye that has the code.
            ///
            /// Debug builds check each refusal that is written, so that all tests of the server
            /// test these lists.
            pub const fn refusals(self) -> &'static [Code] {
                match self { $(Kind::$name => &[$(Code::$refusal),*],)* }
            }
        }
    };
}

kinds! {
    /// Agree on a version; always first.
    Greet = 1, Connection, [], true,
        [Malformed, FrameTooLarge, UnsupportedVersion, NotGreeted, Unauthorized, TooSlow,
         TooManyConnections, InvalidOption, Draining, Overloaded];
    /// Make a queue, or find that it is there.
    Declare = 2, Name, [Administer], true,
        [Conflict, InvalidName, InvalidOption, Unsupported, ResourceExhausted, Overloaded];
    /// Turn a name into a queue's id.
    Open = 3, Name, [], true, [NoSuchQueue, InvalidName, ResourceExhausted, Overloaded];
    /// Add a batch of messages.
    Put = 4, Queue, [Put], false,
        [NoSuchQueue, Conflict, InvalidOption, QueueFull, TooLarge, Unsupported, Draining,
         ResourceExhausted, OtherShard, Paused, QuotaExceeded, OutOfWindow, NoSuchBlob, Overloaded];
    /// Get messages, under a lease or for good.
    Take = 5, Queue, [Take], true,
        [NoSuchQueue, InvalidOption, TooManyWaits, ResourceExhausted, NoSuchGroup, NoSuchLease];
    /// Messages of a lease are done.
    Ack = 6, Queue, [Take], true, [NoSuchQueue, InvalidOption, TooLarge];
    /// Messages of a lease are given back.
    Nack = 7, Queue, [Take], true, [NoSuchQueue, InvalidOption, TooLarge];
    /// Counters of a queue, or of all shards.
    Stat = 8, Queue, [], true, [NoSuchQueue, InvalidOption, ResourceExhausted];
    /// A page of the queues of a shard.
    List = 9, Server, [], true, [NoSuchQueue, InvalidName, InvalidOption];
    /// Drop every ready message.
    Purge = 10, Queue, [Administer], false, [NoSuchQueue, InvalidOption, ResourceExhausted];
    /// Remove a queue with all its messages.
    Delete = 11, Queue, [Administer], false, [NoSuchQueue, InvalidOption, ResourceExhausted];
    /// Ask for a sign of life, and with a body, end the waits of earlier requests.
    Ping = 12, Connection, [], true, [InvalidOption];
    /// The body comes back.
    Echo = 13, Connection, [], true, [];
    /// Only as a reply (0x8e) of request 0: the server's last frame before it closes.
    Goodbye = 14, Connection, [], false, [];
    /// How much a subscription may have unsettled from now on.
    Credit = 15, Queue, [Take], true, [NoSuchQueue, InvalidOption, TooManyWaits, NoSuchLease];
    /// Change a queue's options.
    Alter = 16, Queue, [Administer], true,
        [NoSuchQueue, Conflict, InvalidOption, Unsupported, ResourceExhausted];
    /// Make a lease last longer.
    Extend = 17, Queue, [Take], true, [NoSuchQueue, InvalidOption, ResourceExhausted, NoSuchLease];
    /// Have messages pushed as they come.
    Subscribe = 18, Queue, [Take], true,
        [NoSuchQueue, InvalidOption, TooManyWaits, ResourceExhausted, NoSuchGroup, NoSuchLease];
    /// End a subscription.
    Unsubscribe = 19, Queue, [Take], true, [NoSuchQueue, InvalidOption, NoSuchLease];
    /// Make, change or remove a group of consumers.
    Group = 20, Queue, [Administer], false,
        [NoSuchQueue, Conflict, InvalidName, InvalidOption, Unsupported, ResourceExhausted,
         NoSuchGroup, Overloaded];
    /// The groups of a queue with their figures.
    Groups = 21, Queue, [], true, [NoSuchQueue, InvalidOption, ResourceExhausted];
    /// Look at messages without taking them.
    Browse = 22, Queue, [Take], true,
        [NoSuchQueue, InvalidOption, ResourceExhausted, NoSuchGroup];
    /// Remove messages by their sequences.
    Remove = 23, Queue, [Administer], true,
        [NoSuchQueue, InvalidOption, ResourceExhausted, Overloaded];
    /// Move messages from one queue to another.
    Move = 24, Queues, [Administer], false,
        [NoSuchQueue, InvalidOption, Draining, ResourceExhausted, NoSuchGroup, Overloaded];
    /// Acknowledge messages and put their results in one step.
    Transfer = 26, Queues, [Take, Put], false,
        [NoSuchQueue, Conflict, InvalidOption, QueueFull, TooLarge, Unsupported, Draining,
         ResourceExhausted, Stale, OtherShard, Paused, QuotaExceeded, OutOfWindow, NoSuchBlob,
         Overloaded];
    /// Give a queue what is published under names that match a pattern.
    Bind = 27, Queues, [Administer], true,
        [NoSuchQueue, InvalidName, InvalidOption, ResourceExhausted, Overloaded];
    /// Take a pattern back.
    Unbind = 28, Queues, [Administer], true,
        [NoSuchQueue, InvalidName, InvalidOption, ResourceExhausted, Overloaded];
    /// A page of the plane's bindings.
    Bindings = 29, Server, [Operate], true, [InvalidOption];
    /// Put a batch to every queue with a matching binding.
    Publish = 30, Queues, [Put], false,
        [InvalidName, InvalidOption, TooLarge, Draining, ResourceExhausted, QuotaExceeded,
         Overloaded];
    /// Give a queue another name.
    Rename = 31, Queue, [Administer], false,
        [NoSuchQueue, Conflict, InvalidName, InvalidOption, ResourceExhausted, OtherShard];
    /// Stop or resume a queue's puts and takes.
    Pause = 32, Queue, [Administer], true, [NoSuchQueue, InvalidOption, ResourceExhausted];
    /// The options of a queue, and its name.
    Describe = 33, Queue, [], true, [NoSuchQueue, InvalidOption];
    /// Bring a chunk of what is too long for a message.
    Upload = 34, Queue, [Put], true,
        [NoSuchQueue, Conflict, InvalidOption, QueueFull, TooLarge, Unsupported, Draining,
         ResourceExhausted, OtherShard, Paused, QuotaExceeded, NoSuchBlob, Overloaded];
    /// Get some of that.
    Download = 35, Queue, [Take], true,
        [NoSuchQueue, InvalidOption, ResourceExhausted, NoSuchBlob];
    /// Define a workflow, and start, show and change its instances. The text of the request says
    /// which, and so what permission it needs.
    Workflow = 36, Queue, [], true,
        [NoSuchQueue, Conflict, InvalidName, InvalidOption, TooLarge, Draining, TooManyWaits,
         ResourceExhausted, QuotaExceeded, Overloaded, NoSuchInstance];
    /// End the delivery of a job with its outcome.
    Finish = 37, Queue, [Take], true,
        [NoSuchQueue, Conflict, InvalidOption, QueueFull, TooLarge, ResourceExhausted, Paused,
         QuotaExceeded, Overloaded];
    /// Tell what a worker pool of a queue does.
    Report = 38, Queue, [Take], true, [NoSuchQueue, InvalidOption, TooLarge];
    /// Show and change single jobs, the limits of a queue, and its schedules. The text of the
    /// request says which, and so what permission it needs.
    Control = 39, Queue, [], true,
        [NoSuchQueue, Conflict, InvalidName, InvalidOption, QueueFull, TooLarge, Unsupported,
         Draining, TooManyWaits, ResourceExhausted, NoSuchGroup, NoSuchLease, Paused, QuotaExceeded,
         Overloaded, NoSuchJob, NoSuchSchedule];
}

/// The kinds by their number; 0 and 25 are none.
const BY_NUMBER: [Option<Kind>; 40] = {
    let mut kinds = [None; 40];
    let mut index = 0;
    while index < Kind::ALL.len() {
        kinds[Kind::ALL[index] as usize] = Some(Kind::ALL[index]);
        index += 1;
    }
    kinds
};

impl Kind {
    /// The kind of a number on the wire, without the reply bit.
    #[inline]
    pub fn from_number(number: u8) -> Option<Kind> {
        BY_NUMBER.get(usize::from(number)).copied().flatten()
    }
}
