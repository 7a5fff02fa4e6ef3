//! Network namespaces: each process with an address of its own, which can be cut off from the others.
//!
//! The namespaces have no names. Each is held by a process that ends with this one, and the bridge lies in one of them, so
//! a run that is killed leaves no interface or address for the next one to collide with.

use std::io::Read as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;

use crate::process::{Place, tool};

/// A bridge and the namespaces at it; gone when this is dropped.
pub(crate) struct Net {
    bridge: Namespace,
    members: Vec<Namespace>,
}

impl Net {
    /// So many places.
    ///
    /// # Errors
    /// This user may not make them, or `ip`, `unshare` or `nsenter` is missing.
    pub(crate) fn new(count: usize) -> anyhow::Result<Net> {
        let id = std::process::id();
        let host = |number: usize| format!("10.213.{}.{number}", id % 250);
        let bridge = Namespace::new(String::new())?;
        ip(&bridge.place, "link add name hub up type bridge")?;
        let join = |place: &Place, port: &str| {
            ip(place, &format!("link add rq{id} type veth peer name {port} netns {}", bridge.holder.id()))?;
            ip(&bridge.place, &format!("link set {port} master hub up"))?;
            ip(place, &format!("addr add {}/24 dev rq{id}", place.host))?;
            ip(place, &format!("link set rq{id} up"))
        };
        join(&Place { host: host(1), namespace: None }, "clients")?;
        let mut members = Vec::new();
        for number in 0..count {
            let member = Namespace::new(host(number + 10))?;
            join(&member.place, &format!("port{number}"))?;
            ip(&member.place, "link set lo up")?;
            members.push(member);
        }
        Ok(Net { bridge, members })
    }

    pub(crate) fn places(&self) -> Vec<Place> {
        self.members.iter().map(|member| member.place.clone()).collect()
    }

    /// Cuts a place off.
    pub(crate) fn cut(&self, number: usize) -> anyhow::Result<()> {
        ip(&self.bridge.place, &format!("link set port{number} down"))
    }

    /// And joins it again.
    pub(crate) fn heal(&self, number: usize) -> anyhow::Result<()> {
        ip(&self.bridge.place, &format!("link set port{number} up"))
    }
}

struct Namespace {
    /// Lives in it until its input is closed.
    holder: Child,
    place: Place,
}

impl Namespace {
    fn new(host: String) -> anyhow::Result<Namespace> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo; read -r line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let holder = command.spawn().context("unshare cannot be run")?;
        let mut namespace = Namespace { place: Place { host, namespace: Some(holder.id()) }, holder };
        let mut ready = namespace.holder.stdout.take().context("its output is a pipe")?;
        ready.read_exact(&mut [0]).context("unshare --net is refused")?;
        Ok(namespace)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // Waiting closes its input; how it ends says nothing.
        let _ = self.holder.wait();
    }
}

fn ip(place: &Place, line: &str) -> anyhow::Result<()> {
    tool(place.command(Path::new("ip")).args(line.split(' ')))
}
