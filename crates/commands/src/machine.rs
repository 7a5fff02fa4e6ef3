//! Defaults and limits that depend on the machine and the process environment.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use raptormq_config::{Environment, MemoryLimit};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The system properties that [`environment`] reads.
pub(crate) const PROPERTIES: [&str; 5] = [
    "user.home",
    "rocketmq.home.dir",
    "rocketmq.namesrv.addr",
    "rocketmq.namesrv.domain",
    "rocketmq.namesrv.domain.subgroup",
];

/// The open file limit to request if the hard limit is "unlimited", which macOS rejects as a soft limit. This is its
/// `OPEN_MAX`.
const OPEN_FILES_FALLBACK: u64 = 10_240;

/// Reads the environment. `-D` properties take precedence over environment variables, as in RocketMQ.
pub(crate) fn environment(system_properties: &BTreeMap<String, String>) -> Environment {
    let set = |property: &str, variable: &str| {
        let value = system_properties.get(property).cloned();
        value.or_else(|| std::env::var(variable).ok()).unwrap_or_default()
    };
    let home = std::env::home_dir().map(|home| home.to_string_lossy().into_owned());
    let host_name = gethostname::gethostname().to_string_lossy().into_owned();
    let (ip, ip_reason) = local_ip();
    let property = |name: &str, default: String| system_properties.get(name).cloned().unwrap_or(default);
    let default = Environment::default();
    Environment {
        home: system_properties.get("user.home").cloned().or(home).unwrap_or_else(|| ".".into()),
        rocketmq_home: set("rocketmq.home.dir", "ROCKETMQ_HOME"),
        namesrv_addr: set("rocketmq.namesrv.addr", "NAMESRV_ADDR"),
        address_server_domain: property("rocketmq.namesrv.domain", default.address_server_domain),
        address_server_sub_group: property("rocketmq.namesrv.domain.subgroup", default.address_server_sub_group),
        host_name: if host_name.is_empty() { "DEFAULT_BROKER".into() } else { host_name },
        ip,
        ip_reason,
        container_networks: crate::container::networks(),
        cores: std::thread::available_parallelism().map_or(1, |cores| u32::try_from(cores.get()).unwrap_or(u32::MAX)),
        memory: memory(),
    }
}

/// The memory of the whole process.
pub(crate) fn memory() -> MemoryLimit {
    MemoryLimit::new(raptormq_store::memory_bytes())
}

/// Replaces this process with one that has this environment variable. Safe code cannot set one in its own process.
/// Returns only if that fails.
pub(crate) fn restart_with(variable: &str, value: &str) -> std::io::Error {
    let mut words = std::env::args_os();
    let called = words.next().unwrap_or_default();
    match std::env::current_exe() {
        Ok(binary) => Command::new(binary).arg0(called).args(words).env(variable, value).exec(),
        Err(error) => error,
    }
}

/// Returns the address that other hosts can most likely reach, and the reason for choosing it. Loopback, link-local and
/// container bridge addresses are skipped. IPv4 is preferred to IPv6, and 192.168 is the last IPv4 choice. Interfaces
/// that are down, point-to-point (VPNs) or aliases (`eth0:1`) rank after all others. Falls back to 127.0.0.1 on a
/// machine without a network.
///
/// Java: `common/…/common/utils/NetworkUtil.java` getLocalAddress.
fn local_ip() -> (String, String) {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let is_bridge = |name: &str| Path::new("/sys/class/net").join(name).join("bridge").exists();
    let reachable = interfaces.iter().filter(|one| !one.is_loopback() && !one.is_link_local() && !is_bridge(&one.name));
    choose(reachable.map(|one| (one.name.as_str(), one.ip(), Link::of(one))))
}

/// Kinds of interface, in order of preference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    Network,
    Alias,
    PointToPoint,
    Down,
}

impl Link {
    fn of(interface: &if_addrs::Interface) -> Link {
        match interface {
            one if !one.is_oper_up() => Link::Down,
            one if one.is_p2p() => Link::PointToPoint,
            one if one.name.contains(':') => Link::Alias,
            _ => Link::Network,
        }
    }
}

fn choose<'a>(reachable: impl Iterator<Item = (&'a str, IpAddr, Link)>) -> (String, String) {
    let rank = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) if ip.octets()[..2] == [192, 168] => 1,
        IpAddr::V4(_) => 0,
        IpAddr::V6(_) => 2,
    };
    let all: Vec<_> = reachable.collect();
    match (all.iter().min_by_key(|(_, ip, link)| (*link, rank(ip))), all.len()) {
        (None, _) => ("127.0.0.1".into(), "this machine has only a loopback address".into()),
        (Some((name, ip, _)), 1) => (ip.to_string(), format!("interface {name}, the only candidate")),
        (Some((name, ip, _)), count) => {
            let order = "VPNs last, IPv4 before IPv6, 192.168 after other IPv4";
            (ip.to_string(), format!("interface {name}, the first of {count} candidates: {order}"))
        }
    }
}

/// Raises the soft open file limit to the hard limit, as a JVM does. Shells default to 1024, and each client needs a
/// descriptor.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(OPEN_FILES_FALLBACK);
    if limit.current.is_some_and(|current| current < wanted) {
        // If this is not permitted, the limit is unchanged and any operation that hits it reports the error.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit });
    }
}

/// Returns a clock in Unix milliseconds that does not jump when the system clock is set.
pub(crate) fn steady_clock() -> impl Fn() -> i64 + Send + Sync {
    let (started, started_ms) = (Instant::now(), jiff::Timestamp::now().as_millisecond());
    move || started_ms.saturating_add(i64::try_from(started.elapsed().as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_that_others_most_likely_reach_is_chosen() {
        let chosen = |texts: &[(&'static str, &str)]| {
            choose(texts.iter().map(|(name, ip)| (*name, ip.parse().unwrap(), Link::Network))).0
        };
        for link in [Link::Alias, Link::PointToPoint, Link::Down] {
            let both = [("a", [10, 8, 0, 2].into(), link), ("b", [192, 168, 1, 5].into(), Link::Network)];
            assert_eq!(choose(both.into_iter()).0, "192.168.1.5");
            assert_eq!(choose(both.into_iter().take(1)).0, "10.8.0.2");
        }
        assert_eq!(chosen(&[]), "127.0.0.1");
        assert_eq!(chosen(&[("a", "fd00::1")]), "fd00::1");
        assert_eq!(chosen(&[("a", "fd00::1"), ("b", "192.168.1.1"), ("c", "10.0.0.1"), ("d", "10.0.0.2")]), "10.0.0.1");
        assert_eq!(chosen(&[("a", "fd00::1"), ("b", "192.168.1.1")]), "192.168.1.1");
    }
}
