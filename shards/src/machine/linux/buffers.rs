//! The receive buffers of a shard, and reading a socket into one of them.

use std::io;
use std::os::fd::RawFd;

use super::{LinuxConfig, result_of};
use crate::machine::buffer_rings::BufferGroup;
use crate::machine::interface::{BufferId, BufferSize};
use crate::machine::ring::Ring;

/// One group for each [`BufferSize`], in this order.
pub(super) struct Buffers([BufferGroup; 2]);

impl Buffers {
    /// Creates buffers from which the ring chooses, or without a ring [`Self::read`].
    pub fn new(config: &LinuxConfig, ring: Option<&Ring>) -> io::Result<Self> {
        let make = |size, bytes, count| match ring {
            Some(ring) => BufferGroup::provided(ring, size, bytes, count),
            None => BufferGroup::plain(size, bytes, count),
        };
        let small = make(BufferSize::Small, config.small_buffer_bytes, config.small_buffers)?;
        let large = make(BufferSize::Large, config.large_buffer_bytes, config.large_buffers)
            .inspect_err(|_| ring.into_iter().for_each(|ring| small.leave(ring)))?;
        Ok(Self([small, large]))
    }

    #[inline]
    pub fn group(&self, size: BufferSize) -> &BufferGroup {
        &self.0[size as usize]
    }

    #[inline]
    pub fn group_mut(&mut self, size: BufferSize) -> &mut BufferGroup {
        &mut self.0[size as usize]
    }

    /// Reads a socket without waiting. Returns the result and the buffer of a completion.
    pub fn read(&mut self, socket: RawFd, size: BufferSize) -> (i32, Option<BufferId>) {
        let group = self.group_mut(size);
        let Some((index, buffer)) = group.next_plain() else { return (-libc::ENOBUFS, None) };
        let (start, length) = (buffer.as_mut_ptr().cast(), buffer.len());
        // SAFETY: the buffer is free, and borrowed for the call.
        let result = result_of(unsafe { libc::recv(socket, start, length, libc::MSG_DONTWAIT) });
        if result <= 0 {
            return (result, None);
        }
        group.mark_lent(index);
        (result, Some(BufferId { size, index }))
    }

    /// Unregisters the buffers before their memory is freed. No operation may be in flight.
    pub fn leave(&self, ring: &Ring) {
        self.0.iter().for_each(|group| group.leave(ring));
    }
}
