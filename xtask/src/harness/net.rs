//! The network of a schedule: a bridge with one network namespace for each server. Clients are at the bridge itself.
//! A second region has its own bridge, behind a link with a delay.

use std::io::Read as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;

use crate::process::tool;

/// The address of the bridge.
pub(super) const CLIENT_ADDRESS: &str = "10.213.0.1";

/// A server's network namespace. It lives until the schedule's PID namespace ends.
pub(super) struct Host {
    pub(super) address: String,
    /// Its interface at the bridge.
    port: String,
    holder: Child,
}

/// See [`Host::reject_connections_for`].
pub(super) struct StaleName(Child);

impl StaleName {
    /// Waits until the host accepts connections again.
    pub(super) fn wait(mut self) -> anyhow::Result<()> {
        anyhow::ensure!(self.0.wait()?.success(), "cannot remove a firewall rule");
        Ok(())
    }
}

/// Creates the bridge in the current namespace.
pub(super) fn create_bridge() -> anyhow::Result<()> {
    ["link set lo up", "link add name hub up type bridge", &format!("addr add {CLIENT_ADDRESS}/24 dev hub")]
        .into_iter()
        .try_for_each(ip)
}

/// Creates the bridge of a second region, and links it to the first. The link lives until the PID namespace ends.
pub(super) fn create_far_bridge(directory: &Path, one_way: Duration) -> anyhow::Result<()> {
    std::fs::write(directory.join("delay.c"), include_str!("delay.c"))?;
    tool(Command::new("cc").args(["-O1", "-o", "delay", "delay.c"]).current_dir(directory))?;

    ip("link add name far up type bridge")?;
    for (device, bridge) in [("outward", "hub"), ("inward", "far")] {
        ip(&format!("tuntap add dev {device} mode tap"))?;
        ip(&format!("link set {device} master {bridge} up"))?;
    }

    let mut link = Command::new(directory.join("delay"));
    link.args(["outward", "inward", &one_way.as_millis().to_string()]).stdin(Stdio::null());
    link.spawn().map(drop).context("cannot run the link between the regions")
}

/// Whether this is the [alias](Host::alias) of a host.
pub(super) fn is_alias(address: Ipv4Addr) -> bool {
    address.octets()[3] >= 100
}

impl Host {
    pub(super) fn new(number: usize) -> anyhow::Result<Host> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo; read -r line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = command.spawn().context("cannot run unshare")?;
        holder.stdout.take().context("its output is a pipe")?.read_exact(&mut [0]).context("unshare --net failed")?;
        let host = Host { address: format!("10.213.0.{}", number + 10), port: format!("port{number}"), holder };
        ip(&format!("link add {} master hub up type veth peer name eth0 netns {}", host.port, host.holder.id()))?;
        host.run(&format!("ip addr add {}/24 dev eth0; ip link set eth0 up; ip link set lo up", host.address))?;
        Ok(host)
    }

    /// The wrapper that runs a program on this host. It does not fork, so the process id is the program's.
    pub(super) fn wrapper(&self) -> [String; 2] {
        ["nsenter".to_owned(), format!("--net=/proc/{}/ns/net", self.holder.id())]
    }

    /// Moves the host to the [second region](create_far_bridge).
    pub(super) fn move_far(&self) -> anyhow::Result<()> {
        ip(&format!("link set {} master far", self.port))
    }

    /// Disconnects the host from all servers and clients.
    pub(super) fn cut(&self) -> anyhow::Result<()> {
        ip(&format!("link set {} down", self.port))
    }

    pub(super) fn reconnect(&self) -> anyhow::Result<()> {
        ip(&format!("link set {} up", self.port))
    }

    /// Silently drops what this host sends to another, by sending it to an unused hardware address.
    pub(super) fn block(&self, to: &Host) -> anyhow::Result<()> {
        self.run(&format!("ip neigh replace {} lladdr 02:00:00:00:00:01 nud permanent dev eth0", to.address))
    }

    pub(super) fn unblock(&self, to: &Host) -> anyhow::Result<()> {
        self.run(&format!("ip neigh del {} dev eth0", to.address))
    }

    /// Limits the host to 1 Mbit/s. Packets wait up to 200 ms, and are dropped beyond that.
    pub(super) fn throttle(&self) -> anyhow::Result<()> {
        self.run("tc qdisc add dev eth0 root tbf rate 1mbit burst 16k latency 200ms")
    }

    pub(super) fn unthrottle(&self) -> anyhow::Result<()> {
        self.run("tc qdisc del dev eth0 root")
    }

    /// Drops large packets that come from a port of another host, as a wrong MTU does.
    pub(super) fn drop_large_packets(&self, from: &Host, port: u16) -> anyhow::Result<()> {
        let rule = format!("ip saddr {} tcp sport {port} meta length gt 1400 drop", from.address);
        self.run(&format!(
            "nft 'add table ip mtu; add chain ip mtu in {{ type filter hook input priority 0; {rule}; }}'"
        ))
    }

    pub(super) fn accept_large_packets(&self) -> anyhow::Result<()> {
        self.run("nft delete table ip mtu")
    }

    /// Gives the host a second address, which partitions do not affect.
    pub(super) fn alias(&self) -> anyhow::Result<String> {
        let alias = self.address.replace(".0.", ".0.1");
        self.run(&format!("ip addr replace {alias}/24 dev eth0")).map(|()| alias)
    }

    /// Takes the [alias](Host::alias) of another host, and makes the clients and one server look it up again.
    pub(super) fn take_alias(&self, of: &Host, server: &Host) -> anyhow::Result<()> {
        let alias = of.alias()?;
        of.run(&format!("ip addr del {alias}/24 dev eth0"))?;
        self.run(&format!("ip addr add {alias}/24 dev eth0"))?;
        let forget = format!("neigh flush to {alias}");
        server.run(&format!("ip {forget}")).and_then(|()| ip(&forget))
    }

    /// Lets no other server open a connection to this host for a while, as when DNS still gives out its previous address.
    pub(super) fn reject_connections_for(&self, time: Duration) -> anyhow::Result<StaleName> {
        let rule = format!("ip saddr != {CLIENT_ADDRESS} tcp flags == syn drop");
        self.run(&format!(
            "nft 'add table ip dns; add chain ip dns in {{ type filter hook input priority 0; {rule}; }}'"
        ))?;
        let ([nsenter, namespace], script) =
            (self.wrapper(), format!("sleep {}; nft delete table ip dns", time.as_secs()));
        Ok(StaleName(Command::new(nsenter).args([&namespace, "sh", "-ec", &script]).spawn()?))
    }

    fn run(&self, script: &str) -> anyhow::Result<()> {
        let [nsenter, namespace] = self.wrapper();
        tool(Command::new(nsenter).args([&namespace, "sh", "-ec", script]))
    }
}

fn ip(line: &str) -> anyhow::Result<()> {
    tool(Command::new("ip").args(line.split(' ')))
}
