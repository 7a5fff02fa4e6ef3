//! Splits and joins `host:port`.
//!
//! The port follows the last colon, as in RocketMQ, which also writes IPv6 addresses without brackets and with zones.
//! URL parsers reject both. Callers check the host's characters, because that depends on where the address is used.

use std::net::{IpAddr, SocketAddr};

/// The host as written, which may be empty or in brackets, and the port. `None` if there is no valid port.
#[inline]
pub fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// The port, if there is a valid one.
pub fn port(address: &str) -> Option<u16> {
    split(address).map(|(_, port)| port)
}

/// The host without brackets. Text without a port is all host.
pub fn host(address: &str) -> &str {
    unbracketed(split(address).map_or(address, |(host, _)| host))
}

/// A host without the brackets of an IPv6 address.
pub fn unbracketed(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

/// A host as an IP address, with or without brackets.
pub fn ip(host: &str) -> Option<IpAddr> {
    unbracketed(host).parse().ok()
}

/// `host:port`, with an IPv6 address in brackets.
pub fn join(host: &str, port: u16) -> String {
    let host = unbracketed(host);
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Adds `port` to a host name or an IP address, whose colons do not introduce a port. Other text is returned unchanged.
pub fn with_default_port(address: &str, port: u16) -> String {
    match ip(address) {
        Some(ip) => SocketAddr::new(ip, port).to_string(),
        None if address.contains(':') => address.to_owned(),
        None => format!("{address}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_follows_the_last_colon() {
        for (address, written, bare) in [
            ("a.b:5", "a.b", "a.b"),
            ("[::1]:5", "[::1]", "::1"),
            ("fd00:0:0:0:0:0:0:1:5", "fd00:0:0:0:0:0:0:1", "fd00:0:0:0:0:0:0:1"),
            ("[fe80::1%eth0]:5", "[fe80::1%eth0]", "fe80::1%eth0"),
            (":5", "", ""),
        ] {
            assert_eq!((split(address), host(address), port(address)), (Some((written, 5)), bare, Some(5)));
        }
    }

    #[test]
    fn text_without_a_valid_port_is_not_split() {
        for address in ["", "a", "a:", "a:b", "a:-1", "a:65536", "a: 5", "[::1]"] {
            assert_eq!(split(address), None, "{address}");
        }
        assert_eq!((host("a"), host("[::1]")), ("a", "::1"));
    }

    #[test]
    fn an_ipv6_address_gets_one_pair_of_brackets() {
        assert_eq!(
            ["a", "10.0.0.1", "::1", "[::1]"].map(|host| join(host, 5)),
            ["a:5", "10.0.0.1:5", "[::1]:5", "[::1]:5"]
        );
        assert_eq!((ip("[::1]"), ip("a")), ("::1".parse().ok(), None));
    }

    #[test]
    fn only_a_host_gets_the_default_port() {
        for (address, expected) in [
            ("a", "a:5"),
            ("a:6", "a:6"),
            ("::1", "[::1]:5"),
            ("[::1]", "[::1]:5"),
            ("[::1]:6", "[::1]:6"),
            ("a:b", "a:b"),
        ] {
            assert_eq!(with_default_port(address, 5), expected);
        }
    }
}
