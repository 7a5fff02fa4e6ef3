//! Listening sockets.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use socket2::{Domain, Protocol, SockRef, Socket, Type};

/// The listen backlog. Java: `serverSocketBacklog`.
const BACKLOG: i32 = 1024;

/// Binds a non-blocking listener. As in a JVM, `0.0.0.0` and `::` both mean all IPv4 and IPv6 addresses; IPv4 peers
/// then appear as `::ffff:1.2.3.4`. On a machine without IPv6, `0.0.0.0` means IPv4 only.
///
/// # Errors
/// The address is in use, not permitted, or not assigned to this machine.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() == Ipv4Addr::UNSPECIFIED
        && let Ok(listener) = bind((Ipv6Addr::UNSPECIFIED, address.port()).into())
    {
        return Ok(listener);
    }
    bind(address)
}

/// Limits what the kernel buffers for each connection that `listener` accepts: the bytes that wait to be sent, and those
/// that wait to be read. A control group is charged for both, and the kernel would let each grow to megabytes.
///
/// # Errors
/// The system rejects a socket option.
pub fn limit_buffers(listener: &TcpListener, bytes: usize) -> io::Result<()> {
    let socket = SockRef::from(listener);
    // Unlike a fixed send buffer, this leaves the bytes in flight alone, so it does not slow down a long link.
    #[cfg(target_os = "linux")]
    socket.set_tcp_notsent_lowat(u32::try_from(bytes).unwrap_or(u32::MAX))?;
    socket.set_recv_buffer_size(bytes)
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
