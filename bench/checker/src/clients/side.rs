//! What clients need from a network, simulated or real: numbered connections, two clocks, and
//! counters.

/// The clients' side of a network. No method blocks.
pub trait ClientSide {
    /// Returns the monotonic clock in nanoseconds. The history uses only this clock.
    fn now_ns(&self) -> u64;

    /// Returns the wall clock in milliseconds since 1970.
    fn wall_ms(&self) -> u64;

    /// Returns true if the wall clock has been set so far back that schedules repeat times.
    fn has_clock_gone_back(&self) -> bool {
        false
    }

    /// Connects to a listener. Returns the connection's number, or `None` if it cannot connect now.
    fn connect(&mut self, listener: usize) -> Option<usize>;

    /// Returns the access token for the greeting; empty for none.
    fn token(&self) -> &[u8] {
        b""
    }

    /// Writes as much of `bytes` as fits, and returns the number of written bytes.
    fn write(&mut self, connection: usize, bytes: &[u8]) -> usize;

    /// Reads at most `length` bytes. `length` must be above 0.
    fn read(&mut self, connection: usize, length: usize) -> Read;

    /// Allows the server to close this connection from now on, for example because its client has
    /// violated the protocol.
    fn excuse(&mut self, connection: usize);

    /// Returns true if the server may have closed the connection already, because it was allowed to
    /// or because the connection broke.
    fn is_excused(&self, connection: usize) -> bool;

    /// Closes the connection gracefully: written bytes still arrive, followed by the end of the
    /// stream.
    fn close(&mut self, connection: usize);

    /// Aborts the connection (SO_LINGER 0): bytes in transit are lost.
    fn abort(&mut self, connection: usize);

    /// Adds `times` to the counter `name`.
    fn count_many(&mut self, name: &'static str, times: u64);

    /// Adds 1 to the counter `name`.
    fn count(&mut self, name: &'static str) {
        self.count_many(name, 1);
    }
}

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
pub enum Read {
    /// These bytes.
    Bytes(Vec<u8>),
    /// Nothing has arrived.
    Nothing,
    /// The server has closed the connection.
    End {
        /// True if the server was allowed to close it.
        excused: bool,
    },
    /// The connection is broken.
    Reset {
        /// True if the server was allowed to break it.
        excused: bool,
    },
}
