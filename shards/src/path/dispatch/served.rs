//! Connects the inbox of a connection with the dispatcher that serves its frames.

use super::Dispatcher;
use crate::path::connection::{Connection, Phase};
use crate::path::decode::{Flow, Serve};
use ringway_protocol::request::Upload;
use ringway_protocol::{BlobId, Frame, Kind};

/// Serves the frames of one connection.
pub struct Served<'a, S> {
    /// Serves each frame or passes it on.
    pub dispatcher: Dispatcher<'a, S>,
    /// The connection.
    pub connection: &'a mut Connection<S>,
    /// The id of the connection.
    pub peer: u64,
}

impl<S> Serve for Served<'_, S> {
    #[inline]
    fn serve(&mut self, frame: Frame<'_>) -> Flow {
        self.dispatcher.dispatch(self.connection, self.peer, frame)
    }

    #[inline]
    fn serve_together(&mut self, bytes: &[u8]) -> usize {
        self.dispatcher.put_together(self.connection, bytes)
    }

    fn store_part(&mut self, part: &Upload<'_>) -> Option<BlobId> {
        let (connection, gate) = (&*self.connection, &self.dispatcher.performer.gate);
        let may_go_on = connection.phase == Phase::Ready
            && connection.must_wait().is_none()
            && connection.holds.is_empty()
            // Otherwise the whole frame is examined first.
            && !gate.examines(connection.identity.user, Kind::Upload as u8);
        if may_go_on { self.dispatcher.performer.store_part(part) } else { None }
    }
}
