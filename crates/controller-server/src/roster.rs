//! The group of controllers, as the configuration describes it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use raptormq_config::{ControllerSettings, host_port};
use raptormq_protocol::collections::CollectTree;
use serde::{Deserialize, Serialize};

use crate::StartError;

/// The largest group of controllers.
pub(crate) const PEERS_MAX: usize = 9;
/// The longest name or address: a DNS name with a port.
pub(crate) const TEXT_BYTES_MAX: usize = 260;

/// The configured controllers. The list founds a group; afterwards it only helps to find the members.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    pub kind: Kind,
    pub group: String,
    pub me: Peer,
    /// Including this controller.
    pub peers: Vec<Peer>,
    /// Where its data is: a directory for its id, because RocketMQ's samples give all controllers one store path.
    pub directory: PathBuf,
}

/// `controllerType`, which selects keys and ports. The consensus is the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    DLedger,
    JRaft,
}

/// A controller's name and addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Peer {
    /// `controllerDLegerSelfId` or `jRaftServerId`.
    pub name: String,
    /// Where brokers and tools reach it.
    pub address: String,
    /// Where other controllers reach it.
    pub peer_address: String,
}

impl Roster {
    pub(crate) fn parse(settings: &ControllerSettings) -> Result<Roster, StartError> {
        let config = &settings.controller;
        let kind = Kind::parse(&config.controller_type)?;
        let (group, me, list) = match kind {
            Kind::DLedger => {
                (&config.controller_dleger_group, &config.controller_dleger_self_id, &config.controller_dleger_peers)
            }
            Kind::JRaft => (&config.jraft_group_id, &config.jraft_server_id, &config.jraft_init_conf),
        };
        let invalid_list = |reason: String| StartError::key(kind.peers_key(), list, reason);
        let peers = match kind {
            Kind::DLedger => dledger_peers(list).map_err(invalid_list)?,
            Kind::JRaft => jraft_peers(list, &config.jraft_controller_rpc_addr)?,
        };
        check_list(&peers).map_err(invalid_list)?;
        let Some(own) = peers.iter().find(|peer| peer.name == me.trim()) else {
            let reason = format!("expected one of the ids in {}={list}", kind.peers_key());
            return Err(StartError::key(kind.id_key(), me, reason));
        };
        // RocketMQ starts without a group name.
        if !group.trim().is_empty() && !is_valid_text(group.trim()) {
            let reason = format!("expected a name of at most {TEXT_BYTES_MAX} bytes, the same on all controllers");
            return Err(StartError::key(kind.group_key(), group, reason));
        }
        let store_path = match config.controller_store_path.trim() {
            "" => PathBuf::from(&settings.environment().home).join(format!("{}Controller", kind.name())),
            path => path.into(),
        };
        let directory = store_path.join(format!("raptormq-{}", own.name.replace([':', '/'], "_")));
        Ok(Roster { kind, group: group.trim().to_owned(), me: own.clone(), peers, directory })
    }

    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.peers.iter().map(|peer| peer.name.clone()).collect_tree()
    }

    /// Records the ports that the system chose for a lone controller whose configured ports are 0.
    pub(crate) fn set_ports(&mut self, port: u16, peer_port: u16) {
        for (address, port) in [(&mut self.me.address, port), (&mut self.me.peer_address, peer_port)] {
            if let Some(host) = address.strip_suffix(":0") {
                *address = format!("{host}:{port}");
                self.peers.clear();
            }
        }
        if self.peers.is_empty() {
            self.peers.push(self.me.clone());
        }
    }
}

impl Kind {
    fn parse(text: &str) -> Result<Kind, StartError> {
        let kind = [Kind::DLedger, Kind::JRaft].into_iter().find(|kind| kind.name().eq_ignore_ascii_case(text.trim()));
        kind.ok_or_else(|| StartError::key("controllerType", text, "expected DLedger or jRaft"))
    }

    pub(crate) fn name(self) -> &'static str {
        self.select("DLedger", "jRaft")
    }

    pub(crate) fn group_key(self) -> &'static str {
        self.select("controllerDLegerGroup", "jRaftGroupId")
    }

    pub(crate) fn id_key(self) -> &'static str {
        self.select("controllerDLegerSelfId", "jRaftServerId")
    }

    pub(crate) fn peers_key(self) -> &'static str {
        self.select("controllerDLegerPeers", "jRaftInitConf")
    }

    /// The key that has [`Peer::address`].
    pub(crate) fn address_key(self) -> &'static str {
        self.select("controllerDLegerPeers", "jRaftControllerRPCAddr")
    }

    fn select(self, dledger: &'static str, jraft: &'static str) -> &'static str {
        if self == Kind::DLedger { dledger } else { jraft }
    }
}

impl Peer {
    pub(crate) fn check(&self) -> Result<(), String> {
        if !is_valid_text(&self.name) || self.name.contains([';', ',', ' ']) {
            return Err(format!("{:?} is not a valid id", self.name));
        }
        match [&self.address, &self.peer_address].into_iter().find(|address| split_address(address).is_none()) {
            Some(address) => Err(format!("expected host:port, not {address:?}")),
            None => Ok(()),
        }
    }
}

/// Whether a name or address is neither empty nor too long, and is safe to log.
pub(crate) fn is_valid_text(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

pub(crate) fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = host_port::split(address)?;
    let is_host = is_valid_text(address) && !host.is_empty() && !host.contains([',', ';', ' ', '/']);
    is_host.then(|| (host_port::unbracketed(host), port))
}

fn items(list: &str, separator: char) -> impl Iterator<Item = &str> {
    list.split(separator).map(str::trim).filter(|item| !item.is_empty())
}

fn dledger_peers(list: &str) -> Result<Vec<Peer>, String> {
    const EXPECTED: &str = "expected id-host:port for each controller, as in n0-10.0.0.1:9878;n1-10.0.0.2:9878";
    let parse = |item: &str| {
        let (name, address) = item.split_once('-').ok_or(EXPECTED)?;
        Ok(Peer { name: name.to_owned(), address: address.to_owned(), peer_address: address.to_owned() })
    };
    let peers = items(list, ';').map(parse).collect::<Result<Vec<_>, String>>()?;
    if peers.is_empty() { Err(EXPECTED.to_owned()) } else { Ok(peers) }
}

fn jraft_peers(list: &str, addresses: &str) -> Result<Vec<Peer>, StartError> {
    let count = items(list, ',').count();
    if items(addresses, ',').count() != count || items(addresses, ',').any(|address| split_address(address).is_none()) {
        let reason = format!("expected one host:port for each of the {count} in jRaftInitConf, separated by commas");
        return Err(StartError::key("jRaftControllerRPCAddr", addresses, reason));
    }
    let peer = |(name, address): (&str, &str)| Peer {
        name: name.to_owned(),
        address: address.to_owned(),
        peer_address: name.to_owned(),
    };
    Ok(items(list, ',').zip(items(addresses, ',')).map(peer).collect())
}

fn check_list(peers: &[Peer]) -> Result<(), String> {
    if !(1..=PEERS_MAX).contains(&peers.len()) {
        return Err(format!("expected 1 to {PEERS_MAX} controllers"));
    }
    for (index, peer) in peers.iter().enumerate() {
        peer.check()?;
        if peers.len() > 1 && (peer.address.ends_with(":0") || peer.peer_address.ends_with(":0")) {
            return Err(format!("expected a port other than 0 for {}", peer.name));
        }
        if let Some(other) =
            peers[..index].iter().find(|other| other.name == peer.name || other.address == peer.address)
        {
            let twice = if other.name == peer.name { &peer.name } else { &peer.address };
            return Err(format!("{twice} appears twice; each controller needs its own id and address"));
        }
    }
    Ok(())
}
