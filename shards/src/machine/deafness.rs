//! Lets tests and benchmarks lose the packets of one connection.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;

/// Makes the kernel drop all that arrives for a connection over IPv4, without any answer.
///
/// It demands the highest time to live, which no packet has by default. A socket filter has the
/// same effect, but newer kernels allow that only for root.
pub fn drop_arriving_packets(socket: &TcpStream) -> io::Result<()> {
    let (lowest, length): (libc::c_int, _) = (255, size_of::<libc::c_int>() as libc::socklen_t);
    let (socket, value) = (socket.as_raw_fd(), (&raw const lowest).cast());
    // SAFETY: `value` points to `length` bytes, which the kernel only reads during the call.
    match unsafe { libc::setsockopt(socket, libc::IPPROTO_IP, libc::IP_MINTTL, value, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
