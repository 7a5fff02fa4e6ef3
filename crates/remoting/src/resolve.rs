//! Resolves address strings to socket addresses. Every connection by name goes through here.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::LazyLock;
use std::time::Duration;

use raptormq_config::host_port;
use tokio::net::TcpStream;

use crate::resolver::Resolver;

/// Maximum number of addresses used per host name.
const ADDRESSES_MAX: usize = 128;

/// Shared by the whole process, as the system's name service is.
static RESOLVER: LazyLock<Resolver> = LazyLock::new(|| Resolver::new(|host| addresses_of(host, 0)));

/// Resolves `host:port` to all its addresses, IPv4 first as in a JVM. There is no timeout. If the caller stops waiting,
/// the lookup continues, and serves the next attempt.
///
/// # Errors
/// The string is not `host:port`, or the host cannot be resolved.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let Some((host, port)) = host_port::split(address) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "missing port"));
    };

    let mut addresses = look_up(host).await?;
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

/// Like [`resolve`], for a host without a port. The addresses have the port 0.
///
/// # Errors
/// The host cannot be resolved.
pub async fn look_up(host: &str) -> io::Result<Vec<SocketAddr>> {
    let host = bare(host);
    if host.parse::<IpAddr>().is_ok() {
        return addresses_of(host, 0);
    }
    RESOLVER.addresses(host).await
}

/// Connects to the first address of `host:port` that accepts. There is no timeout.
///
/// # Errors
/// The host cannot be resolved, or no address accepts the connection.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    TcpStream::connect(resolve(address).await?.as_slice()).await
}

/// The reason for a connection to `address` that has timed out, if its host name is still being looked up.
pub fn pending_lookup(address: &str) -> Option<String> {
    let host = bare(host_port::host(address));
    let reason = || format!("the DNS lookup of {host} has not finished yet; check the servers in /etc/resolv.conf");
    RESOLVER.is_pending(host).then(reason)
}

/// How long a lookup of this host takes at present.
pub(crate) async fn lookup_time(host: &str) -> Duration {
    // The caller's own lookup reports a failure.
    let _ = look_up(host).await;
    RESOLVER.last_lookup_time(bare(host))
}

/// Resolves a host name or an IP address, with or without brackets, to its first address. Blocks during the DNS lookup,
/// so it is for a server's own addresses at its start.
///
/// # Errors
/// The host cannot be resolved.
pub fn resolve_host(host: &str, port: u16) -> io::Result<SocketAddr> {
    Ok(addresses_of(bare(host), port)?[0])
}

/// Converts an IPv4-mapped address from a dual-stack socket (`::ffff:1.2.3.4`) to plain IPv4.
pub(crate) fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Strips brackets and an unnecessary zone from a host. Java brokers register addresses such as `[fd00::1%eth0]`, which
/// name an interface of their own machine.
pub(crate) fn bare(host: &str) -> &str {
    let host = host_port::unbracketed(host.trim());
    match host.split_once('%') {
        Some((text, _)) if matches!(text.parse(), Ok(IpAddr::V6(ip)) if !ip.is_unicast_link_local()) => text,
        _ => host,
    }
}

fn addresses_of(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let addresses = ordered((host, port).to_socket_addrs()?);
    if addresses.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address"));
    }
    Ok(addresses)
}

fn ordered(found: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for address in found.take(ADDRESSES_MAX).map(canonical) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_are_read_as_java_writes_them() {
        for text in ["[fd00::1]:5", "fd00:0:0:0:0:0:0:1:5", "[fd00:0:0:0:0:0:0:1%eth7]:5"] {
            assert_eq!(resolve(text).await.unwrap()[0].to_string(), "[fd00::1]:5", "{text}");
        }
        for host in ["::1", "[::1]"] {
            assert_eq!(resolve_host(host, 5).unwrap().to_string(), "[::1]:5");
        }
        assert_eq!(bare("[fe80::1%eth0]"), "fe80::1%eth0");
    }

    #[test]
    fn ipv4_comes_first_and_no_address_twice() {
        let parse = |text: &str| text.parse::<SocketAddr>().unwrap();
        let found = ["[::1]:5", "127.0.0.2:5", "[::ffff:127.0.0.2]:5", "127.0.0.1:5"].map(parse);
        assert_eq!(ordered(found.into_iter()), ["127.0.0.2:5", "127.0.0.1:5", "[::1]:5"].map(parse));
    }
}
