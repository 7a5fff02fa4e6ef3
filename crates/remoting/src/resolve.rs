//! Resolves host names and address strings to socket addresses.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use raptormq_config::host_port;
use tokio::sync::oneshot;

/// Maximum number of addresses used per host name.
const ADDRESSES_MAX: usize = 128;

/// Resolves `host:port` to all its addresses, IPv4 first as in a JVM. The system resolver runs on a separate thread,
/// without a timeout.
///
/// # Errors
/// The string is not `host:port`, or the host cannot be resolved.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    Lookup::begin(address)?.addresses().await
}

/// Resolves a host name or an IP address, with or without brackets, to its first address. Blocks during the DNS lookup.
///
/// # Errors
/// The host cannot be resolved.
pub fn resolve_host(host: &str, port: u16) -> io::Result<SocketAddr> {
    Ok(addresses_of(bare(host), port)?[0])
}

/// A DNS lookup that continues even when nobody is waiting for it.
pub(crate) struct Lookup(oneshot::Receiver<io::Result<Vec<SocketAddr>>>);

impl Lookup {
    pub(crate) fn begin(address: &str) -> io::Result<Lookup> {
        let parts = host_port::split(address).map(|(host, port)| (bare(host).to_owned(), port));
        let (host, port) = parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "missing port"))?;
        let is_name = host.parse::<IpAddr>().is_err();
        let (sender, receiver) = oneshot::channel();
        // The caller may have stopped waiting.
        let work = move || drop(sender.send(addresses_of(&host, port)));
        if is_name {
            std::thread::Builder::new().name("resolver".to_owned()).spawn(work)?;
        } else {
            work();
        }
        Ok(Lookup(receiver))
    }

    /// Returns at least one address. May be called again after its future was dropped, but not after it has completed.
    pub(crate) async fn addresses(&mut self) -> io::Result<Vec<SocketAddr>> {
        (&mut self.0).await.map_err(io::Error::other)?
    }

    /// A lookup that the test completes.
    #[cfg(test)]
    pub(crate) fn manual() -> (oneshot::Sender<io::Result<Vec<SocketAddr>>>, Lookup) {
        let (sender, receiver) = oneshot::channel();
        (sender, Lookup(receiver))
    }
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
