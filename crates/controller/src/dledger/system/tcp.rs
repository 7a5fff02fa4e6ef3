//! The peer port over TCP.

use std::io::{self, Read as _};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpSocket};

use crate::dledger::group::port_of;
use crate::dledger::peer::hello;
use crate::{BoxFuture, Connection, Error, Group, Listener, Network, Resolve};

/// How long to wait for a port that an outgoing connection uses. Linux keeps a closed connection in TIME_WAIT for 60 s.
pub(super) const BIND_TIMEOUT: Duration = Duration::from_secs(65);
/// How long to wait for a port that has a listener, and then for that program to identify itself.
const LISTENER_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after `bind` or `accept` has failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const BACKLOG: i32 = 256;

pub(super) struct Tcp(pub Resolve);

impl Network for Tcp {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let addresses = (self.0)(address.to_owned()).await?;
            if addresses.is_empty() {
                return Err(io::ErrorKind::NotFound.into());
            }

            let attempts = addresses.into_iter().map(|address| Box::pin(connect(address)));
            let (connection, _) = select_ok(attempts).await?;
            Ok(connection)
        })
    }
}

async fn connect(address: SocketAddr) -> io::Result<Box<dyn Connection>> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // The kernel may give this socket the peer port of a member that is down. That member must still be able to bind
    // its port.
    socket.set_reuseaddr(true)?;
    let stream = socket.connect(address).await?;

    // If the socket was given the port that it dials, TCP has connected the socket to itself.
    if stream.local_addr()? == stream.peer_addr()? {
        SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }

    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

impl Listener for TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, Box<dyn Connection>> {
        Box::pin(async move {
            loop {
                match accept(self).await {
                    Ok(connection) => return connection,
                    Err(error) => tracing::debug!(%error, "cannot accept a connection on the peer port"),
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }
}

async fn accept(listener: &TcpListener) -> io::Result<Box<dyn Connection>> {
    let (stream, _) = TcpListener::accept(listener).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// Listens on this member's address. Listens on all interfaces instead if the address is a host name, or does not
/// belong to this machine (behind NAT).
pub(super) fn bind(group: &Group, timeout: Duration) -> Result<std::net::TcpListener, Error> {
    let address = group.peer(group.me).map_or("", |peer| &peer.address);
    let failed = |reason| Error::Port { address: address.to_owned(), reason };
    let port = port_of(address).ok_or_else(|| failed("expected host:port".to_owned()))?;

    let mut reason = String::new();
    for local in local_addresses(address, port) {
        let mut bound = listen_within(local, timeout.min(LISTENER_TIMEOUT));
        if is_in_use(&bound) {
            if let Some(listener) = describe_listener(group, local) {
                return Err(failed(listener));
            }
            tracing::warn!(
                port,
                "the peer port is in use by another program's connection; waiting for up to {timeout:?}"
            );
            bound = listen_within(local, timeout);
        }

        if is_in_use(&bound) {
            return Err(failed(format!(
                "address already in use by another program's socket for {timeout:?}; keep outgoing connections off it with sysctl \
                 net.ipv4.ip_local_reserved_ports={port}, or choose a port below 32768"
            )));
        }
        match bound {
            Ok(listener) => return Ok(listener),
            Err(error) => reason = error.to_string(),
        }
    }
    Err(failed(reason))
}

/// Like [`bind`], but does not wait.
pub(super) fn try_bind(group: &Group) -> Option<std::net::TcpListener> {
    let address = &group.peer(group.me)?.address;
    for local in local_addresses(address, port_of(address)?) {
        let bound = listen(local);
        if bound.is_ok() || is_in_use(&bound) {
            return bound.ok();
        }
    }
    None
}

/// Where to listen, best first.
fn local_addresses(address: &str, port: u16) -> impl Iterator<Item = SocketAddr> {
    let anywhere = [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
    address.parse().into_iter().chain(anywhere)
}

fn is_in_use(bound: &io::Result<std::net::TcpListener>) -> bool {
    bound.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

fn listen_within(local: SocketAddr, timeout: Duration) -> io::Result<std::net::TcpListener> {
    let began = Instant::now();
    loop {
        let bound = listen(local);
        if !is_in_use(&bound) || began.elapsed() >= timeout {
            return bound;
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

fn listen(local: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(local), Type::STREAM, None)?;
    if local.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&local.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Describes the program that listens on the port, and what the operator should do. Nothing is sent to that program,
/// since a member without `haTlsMode` sends its hello first.
fn describe_listener(group: &Group, mut local: SocketAddr) -> Option<String> {
    if local.ip().is_unspecified() {
        local.set_ip(Ipv4Addr::LOCALHOST.into());
    }

    let mut stream = std::net::TcpStream::connect_timeout(&local, LISTENER_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(LISTENER_TIMEOUT)).ok()?;
    let mut bytes = [0; 4096];
    let len = stream.read(&mut bytes).unwrap_or(0);

    let self_id = group.name_of(group.me);
    if let Some(Ok((hello, _))) = hello::read(&mut &bytes[..len]).now_or_never()
        && hello.group == group.name
        && hello.id == group.me
    {
        return Some(format!("another broker runs there with dLegerSelfId={self_id}; give each its own id"));
    }
    if len == 0 {
        return Some(format!(
            "address already in use by another program, or by a broker with haTlsMode and dLegerSelfId={self_id}; give \
             each broker its own id, stop the program, or choose another port on all members"
        ));
    }
    Some("address already in use by another program; stop it, or choose another port on all members".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group_at(address: SocketAddr) -> Group {
        Group::parse("g", &format!("n0-{address}"), "n0", "").unwrap()
    }

    #[test]
    fn a_port_with_another_listener_is_an_error() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let line = bind(&group_at(other.local_addr().unwrap()), RETRY_DELAY).unwrap_err().to_string();
        assert!(line.contains("dLegerPeers: address already in use by another program"), "{line}");
    }

    #[test]
    fn a_port_used_by_a_client_is_waited_for_and_the_error_names_the_fix() {
        let client = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        client.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
        let address = client.local_addr().unwrap().as_socket().unwrap();
        let waiting = std::thread::spawn(move || bind(&group_at(address), BIND_TIMEOUT));
        let line = bind(&group_at(address), RETRY_DELAY).unwrap_err().to_string();
        assert!(line.contains(&format!("ip_local_reserved_ports={}", address.port())), "{line}");
        drop(client);
        assert_eq!(waiting.join().unwrap().unwrap().local_addr().unwrap(), address);
    }
}
