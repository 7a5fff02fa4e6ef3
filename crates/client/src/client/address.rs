//! Selects the local IP address used in client ids and message ids.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use raptormq_protocol::collections::DynSort;

/// An address of this machine.
pub(super) struct Address {
    pub(super) ip: IpAddr,
    /// Set for a VPN, a container bridge or an interface that is down. Such an address is transient or not unique.
    is_unreliable: bool,
}

/// All addresses except loopback and link-local ones, IPv4 before IPv6.
pub(super) fn all() -> Vec<Address> {
    let is_bridge = |name: &str| Path::new("/sys/class/net").join(name).join("bridge").exists();
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let mut addresses: Vec<Address> = interfaces
        .iter()
        .filter(|one| !one.is_loopback() && !one.is_link_local())
        .map(|one| Address { ip: one.ip(), is_unreliable: one.is_p2p || !one.is_oper_up() || is_bridge(&one.name) })
        .collect();
    addresses.dyn_sort_by_key(|address| address.ip.is_ipv6());
    addresses
}

/// Prefers the first reliable address, then any address, then 127.0.0.1.
pub(super) fn choose(addresses: &[Address]) -> IpAddr {
    let best = addresses.iter().min_by_key(|address| address.is_unreliable);
    best.map_or(Ipv4Addr::LOCALHOST.into(), |address| address.ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vpn_address_is_the_last_resort() {
        let addresses = [("10.8.0.2", true), ("192.168.1.5", false), ("fd00::5", false)]
            .map(|(ip, is_unreliable)| Address { ip: ip.parse().unwrap(), is_unreliable });
        assert_eq!(choose(&addresses).to_string(), "192.168.1.5");
        assert_eq!(choose(&addresses[..1]).to_string(), "10.8.0.2");
        assert_eq!(choose(&[]).to_string(), "127.0.0.1");
    }
}
