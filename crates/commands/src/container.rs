//! The networks of neighboring containers and pods, which are private in effect whatever their addresses look like.

use std::net::IpAddr;
use std::path::Path;

use if_addrs::IfAddr;
use raptormq_config::{Networks, is_private};

use crate::role::home::image;

/// A pod cannot learn the range of its cluster, which spans the subnets of all nodes. These prefixes cover the usual
/// sizes: up to /14 for IPv4, and the /56 of a cloud network for IPv6.
const POD_PREFIX_BITS_V4: u8 = 12;
const POD_PREFIX_BITS_V6: u8 = 56;

/// Whether this process runs in Kubernetes, which sets the variable in every pod.
pub(crate) fn is_pod() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
}

/// The networks around this container's addresses. There are none outside Kubernetes and the image, and none on the
/// host's network, whose neighbors may be anybody.
pub(crate) fn networks() -> Networks {
    let mut networks = Networks::default();
    let is_pod = is_pod();
    if !(is_pod || image::home().is_some()) || is_hosts_network(Path::new("/sys/class/net")) {
        return networks;
    }

    for interface in if_addrs::get_if_addrs().unwrap_or_default() {
        let (ip, subnet_bits, pod_bits) = match interface.addr {
            IfAddr::V4(address) => (IpAddr::from(address.ip), address.prefixlen, POD_PREFIX_BITS_V4),
            IfAddr::V6(address) => (IpAddr::from(address.ip), address.prefixlen, POD_PREFIX_BITS_V6),
        };
        if !is_private(ip) {
            networks.add(ip, if is_pod { subnet_bits.min(pod_bits) } else { subnet_bits });
        }
    }
    networks
}

/// A container with a network of its own has neither a network card nor a bridge. If the interfaces cannot be listed,
/// it may have one.
fn is_hosts_network(interfaces: &Path) -> bool {
    let Ok(mut entries) = std::fs::read_dir(interfaces) else { return true };
    entries.any(|entry| {
        entry.map_or(true, |entry| ["device", "bridge"].iter().any(|name| entry.path().join(name).exists()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_network_card_shows_that_the_network_is_the_hosts() {
        let interfaces = tempfile::tempdir().unwrap();
        assert!(is_hosts_network(&interfaces.path().join("missing")));

        std::fs::create_dir(interfaces.path().join("eth0")).unwrap();
        assert!(!is_hosts_network(interfaces.path()));

        std::fs::create_dir_all(interfaces.path().join("ens5/device")).unwrap();
        assert!(is_hosts_network(interfaces.path()));
    }
}
