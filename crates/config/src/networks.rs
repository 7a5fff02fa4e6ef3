//! Lists of IP networks, and the hosts that a configuration names. A server without passwords serves both.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::text::is_blank;
use crate::{BrokerSettings, ControllerSettings, ProxySettings, Value, host_port};

/// The length of the prefix of an IPv4-mapped address, `::ffff:0:0/96`.
const MAPPED_PREFIX_BITS: u8 = 96;

/// IP addresses and networks, written as `203.0.113.7,198.51.100.0/24,2001:db8::/32`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

impl Networks {
    /// Whether one of the networks has this address. An IPv4-mapped address counts as IPv4.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&ip.to_canonical()))
    }

    /// Adds the network of the addresses that share their first `prefix_bits` with `ip`. With more bits than `ip`
    /// has, that is only `ip`.
    pub fn add(&mut self, ip: IpAddr, prefix_bits: u8) {
        self.0.push(IpNet::new(ip, prefix_bits).unwrap_or_else(|_| ip.into()).trunc());
    }

    /// Adds the networks of another list.
    pub fn extend(&mut self, other: &Networks) {
        self.0.extend(&other.0);
    }
}

impl Value for Networks {
    const TYPE: &'static str = "networks";

    fn read(text: &str) -> Option<Networks> {
        entries(text).map(network).collect::<Option<_>>().map(Networks)
    }

    fn print(&self) -> String {
        Vec::from_iter(self.0.iter().map(IpNet::to_string)).join(",")
    }

    fn expected() -> String {
        "IP addresses or networks, separated by commas, such as 203.0.113.7,198.51.100.0/24,2001:db8::/32; a network \
         is written with its first address"
            .into()
    }
}

/// Whether the Internet cannot route to this address: loopback, link-local, the private ranges, and the range for
/// carrier-grade NAT, which clouds and VPNs use as a private one.
pub fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            ip.is_loopback() || ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..=127, ..])
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

/// The entries of a list that are valid, or `None` if there is none.
pub(crate) fn valid_entries(text: &str) -> Option<String> {
    let valid = Networks(entries(text).filter_map(network).collect());
    (!valid.0.is_empty()).then(|| valid.print())
}

/// Brackets and quotes separate too, so that a JSON array is a list.
fn entries(text: &str) -> impl Iterator<Item = &str> {
    let is_separator = |c| is_blank(c) || matches!(c, ',' | ';' | '，' | '；' | '"' | '\'' | '[' | ']');
    text.split(is_separator).filter(|entry| !entry.is_empty())
}

fn network(text: &str) -> Option<IpNet> {
    // Unlike the parser of networks, that of addresses rejects leading zeros, which some programs read as octal.
    let (address, prefix) = text.split_once('/').map_or((text, None), |(address, prefix)| (address, Some(prefix)));
    let written: IpAddr = address.parse().ok()?;
    let ip = written.to_canonical();
    let Some(prefix) = prefix else { return Some(ip.into()) };

    let skipped_bits = if ip == written { 0 } else { MAPPED_PREFIX_BITS };
    let network = IpNet::new(ip, prefix.parse::<u8>().ok()?.checked_sub(skipped_bits)?).ok()?;
    // With `203.0.113.7/3` for `/32`, a lost digit would admit an eighth of the Internet.
    (network == network.trunc()).then_some(network)
}

impl BrokerSettings {
    /// The hosts of this broker and of the servers that it works with.
    pub fn named_hosts(&self) -> Vec<String> {
        let BrokerSettings { broker, store, .. } = self;
        let lists = [
            &broker.broker_ip1,
            &broker.broker_ip2,
            &broker.namesrv_addr,
            &broker.peer_namesrv_addr,
            &broker.controller_addr,
            &store.ha_master_address,
        ];
        hosts(lists.into_iter().flat_map(|list| addresses(list)).chain(member_addresses(&store.dleger_peers)))
    }
}

impl ControllerSettings {
    /// The hosts of all controllers.
    pub fn named_hosts(&self) -> Vec<String> {
        let config = &self.controller;
        let of_jraft = addresses(&config.jraft_init_conf).chain(addresses(&config.jraft_controller_rpc_addr));
        hosts(member_addresses(&config.controller_dleger_peers).chain(of_jraft))
    }
}

impl ProxySettings {
    /// The hosts of this proxy and of its name servers.
    pub fn named_hosts(&self) -> Vec<String> {
        let lists = [&self.proxy.remoting_access_addr, &self.proxy.local_serve_addr, &self.proxy.namesrv_addr];
        hosts(lists.into_iter().flat_map(|list| addresses(list)))
    }
}

fn addresses(list: &str) -> impl Iterator<Item = &str> {
    list.split([';', ',']).map(str::trim).filter(|address| !address.is_empty())
}

/// The addresses in `n0-host:port;n1-host:port`.
fn member_addresses(list: &str) -> impl Iterator<Item = &str> {
    addresses(list).filter_map(|member| Some(member.split_once('-')?.1))
}

fn hosts<'a>(addresses: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut hosts = Vec::new();
    for address in addresses {
        // The colons of an IPv6 address without a port introduce none.
        let has_port = host_port::ip(address).is_none();
        let host = if has_port { host_port::host(address) } else { host_port::unbracketed(address) }.to_owned();
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigError, Environment, NamesrvSettings, Properties, ServerConfig};

    #[test]
    fn the_private_ranges_end_where_the_standards_say() {
        let private = "127.9.9.9 10.255.255.255 172.16.0.0 172.31.255.255 192.168.0.1 169.254.0.1 100.64.0.0 \
                       100.127.255.255 ::1 fc00::1 fdff::1 fe80::1 ::ffff:10.0.0.1";
        let public = "11.0.0.0 172.15.255.255 172.32.0.0 192.169.0.1 100.63.255.255 100.128.0.0 203.0.113.7 \
                      2001:db8::1 ::ffff:203.0.113.7 ::10.0.0.1 64:ff9b::10.0.0.1 2002:a00:1::1";
        for (addresses, expected) in [(private, true), (public, false)] {
            for address in addresses.split(' ') {
                assert_eq!(is_private(address.parse().unwrap()), expected, "{address}");
            }
        }
    }

    #[test]
    fn a_list_has_the_addresses_that_were_written() {
        for (text, inside, outside) in [
            ("203.0.113.7", "::ffff:203.0.113.7", "203.0.113.8"),
            ("198.51.100.0/24; 2001:db8::/32", "2001:db8:1::1", "198.51.101.0"),
            (r#"["192.0.2.1", "[2001:db8::1]"]"#, "2001:db8::1", "2001:db8::2"),
            ("::ffff:198.51.100.0/120", "198.51.100.9", "198.51.101.9"),
            ("::/0", "2001:db8::1", "::ffff:203.0.113.7"),
            ("0.0.0.0/0", "203.0.113.7", "2001:db8::1"),
        ] {
            let networks = Networks::read(text).unwrap();
            assert!(networks.contains(inside.parse().unwrap()), "{text}");
            assert!(!networks.contains(outside.parse().unwrap()), "{text}");
            assert_eq!(Networks::read(&networks.print()), Some(networks));
        }
    }

    #[test]
    fn a_typo_is_reported_and_admits_nobody() {
        for typo in ["203.0.113.7/3", "203.0.113.0/33", "203.0.113", "203.0.113.*", "010.0.0.0/8", "laptop", "*"] {
            let mut file = Properties::from_pairs("file", [("allowedNetworks", format!("192.0.2.1,{typo}"))]);
            let warnings = file.repair(&ServerConfig::default());
            assert_eq!(file.get("allowedNetworks"), Some("192.0.2.1/32"));
            assert!(warnings[0].contains(typo) && warnings[0].contains("expected IP addresses"), "{warnings:?}");
        }
    }

    #[test]
    fn no_request_changes_the_list() {
        let environment = Environment::default();
        let changes = Properties::from_pairs("the request", [("allowedNetworks", "0.0.0.0/0")]);
        for result in [
            BrokerSettings::new(&environment).update(&changes),
            NamesrvSettings::new(&environment).update(&changes),
            ControllerSettings::new(&environment).update(&changes),
        ] {
            assert!(matches!(result, Err(ConfigError::Refused { .. })));
        }
    }

    #[test]
    fn a_broker_names_its_own_hosts_and_those_of_other_servers() {
        let mut settings = BrokerSettings::new(&Environment::default());
        settings.broker.broker_ip1 = "2001:db8::1".into();
        settings.broker.namesrv_addr = "names-a:9876;[2001:db8::2]:9876".into();
        settings.store.dleger_peers = "n0-127.0.0.1:40911;n1-broker-b:40911".into();
        assert_eq!(settings.named_hosts(), ["2001:db8::1", "127.0.0.1", "names-a", "2001:db8::2", "broker-b"]);
    }
}
