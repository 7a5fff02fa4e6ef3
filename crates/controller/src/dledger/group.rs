//! The members of a group, as the configuration names them.

use raptormq_config::host_port;
use raptormq_protocol::collections::DynSort;

use crate::{Error, MemberId};

/// Each member is connected to every other; real groups have three or five.
const MEMBERS_MAX: usize = 31;
/// The limit for a group's name and for an entry of `dLegerPeers`. A host name has at most 253 bytes.
const TEXT_BYTES_MAX: usize = 512;

/// A group, seen from one of its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// `dLegerGroup`.
    pub name: String,
    /// All members including this one, sorted by id.
    pub peers: Vec<Peer>,
    /// This member.
    pub me: MemberId,
    /// The members that take over as master once they have caught up.
    pub preferred: Vec<MemberId>,
}

/// An entry of `dLegerPeers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The number in the member's name.
    pub id: MemberId,
    /// The member's name, such as `n0`.
    pub name: String,
    /// `host:port`.
    pub address: String,
}

impl Group {
    /// Reads the values of `dLegerGroup`, `dLegerPeers`, `dLegerSelfId` and `preferredLeaderId`.
    pub fn parse(name: &str, peers: &str, self_id: &str, preferred: &str) -> Result<Group, Error> {
        let wrong = |key, value: &str, reason| Error::Key { key, value: value.to_owned(), reason };
        if name.trim().is_empty() || name.len() > TEXT_BYTES_MAX {
            let reason = format!("expected a name of 1 to {TEXT_BYTES_MAX} bytes, the same on all members");
            return Err(wrong("dLegerGroup", name, reason));
        }

        let list = parse_peers(peers).map_err(|reason| wrong("dLegerPeers", peers, reason))?;
        let id_of = |key, name: &str| match list.iter().find(|peer| peer.name == name) {
            Some(peer) => Ok(peer.id),
            None => Err(wrong(key, name, format!("expected one of the ids in dLegerPeers={peers}"))),
        };
        let me = id_of("dLegerSelfId", self_id.trim())?;
        let preferred = items(preferred).map(|name| id_of("preferredLeaderId", name)).collect::<Result<_, _>>()?;
        Ok(Group { name: name.trim().to_owned(), peers: list, me, preferred })
    }

    /// More than half of the members.
    pub fn majority(&self) -> usize {
        self.peers.len() / 2 + 1
    }

    /// All members but this one.
    pub fn others(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.id != self.me)
    }

    /// The member with this id.
    pub fn peer(&self, id: MemberId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// A comma-separated list of the selected members' names.
    pub(crate) fn names(&self, is_included: impl Fn(MemberId) -> bool) -> String {
        let names: Vec<_> = self.peers.iter().filter(|peer| is_included(peer.id)).map(|peer| &*peer.name).collect();
        names.join(", ")
    }

    pub(crate) fn name_of(&self, id: MemberId) -> String {
        self.names(|other| other == id)
    }

    /// `dLegerPeers` in the form in which members compare it.
    pub(crate) fn list(&self) -> String {
        let entries: Vec<_> = self.peers.iter().map(|peer| format!("{}-{}", peer.name, peer.address)).collect();
        entries.join(";")
    }

    /// A warning if the group has an even number of members.
    pub(crate) fn warning(&self) -> Option<String> {
        let count = self.peers.len();
        if !count.is_multiple_of(2) {
            return None;
        }

        Some(format!(
            "dLegerPeers has an even number of members: {} of the {count} must be running, so the group tolerates no \
             more failures than one of {}; add a member",
            self.majority(),
            count - 1
        ))
    }
}

/// The port of a `host:port`.
pub(crate) fn port_of(address: &str) -> Option<u16> {
    let (host, port) = host_port::split(address)?;
    let is_host = !host.is_empty() && !host.contains([',', ' ', '/']);
    if is_host && port != 0 { Some(port) } else { None }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(';').map(str::trim).filter(|item| !item.is_empty())
}

fn parse_peers(list: &str) -> Result<Vec<Peer>, String> {
    const EXAMPLE: &str = "n0-10.0.0.1:40911;n1-10.0.0.2:40911;n2-10.0.0.3:40911";
    if !(1..=MEMBERS_MAX).contains(&items(list).count()) {
        return Err(format!("expected 1 to {MEMBERS_MAX} members, as in {EXAMPLE}"));
    }

    let mut peers: Vec<Peer> = Vec::new();
    for item in items(list) {
        let peer = parse_peer(item)
            .ok_or_else(|| format!("\"{item}\" is not a letter, a number, '-' and host:port, as in {EXAMPLE}"))?;
        if let Some(duplicate) = peers.iter().find(|other| other.id == peer.id || other.address == peer.address) {
            let what = if duplicate.id == peer.id { "number" } else { "address" };
            return Err(format!("{} and {} have the same {what}; it must be unique", duplicate.name, peer.name));
        }
        peers.push(peer);
    }

    peers.dyn_sort_by_key(|peer| peer.id);
    Ok(peers)
}

fn parse_peer(item: &str) -> Option<Peer> {
    if item.len() > TEXT_BYTES_MAX {
        return None;
    }

    let (name, address) = item.split_once('-')?;
    let number: i32 = name.strip_prefix(char::is_alphabetic)?.parse().ok()?;
    port_of(address)?;
    Some(Peer { id: number.try_into().ok()?, name: name.to_owned(), address: address.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_blanks_of_the_list_do_not_matter() {
        let group = Group::parse("g ", "n10-[::1]:3; n0-broker-0.mq:1;n2-b:2;", "n2 ", "n10;n0").unwrap();
        assert_eq!(group.list(), "n0-broker-0.mq:1;n2-b:2;n10-[::1]:3");
        assert_eq!((group.me, group.majority(), group.warning(), group.preferred), (2, 2, None, vec![10, 0]));
    }

    #[test]
    fn a_wrong_value_is_named_with_what_was_expected() {
        for (name, peers, me, preferred, line) in [
            ("", "n0-a:1", "n0", "", "dLegerGroup=: expected a name"),
            ("g", ";", "n0", "", "dLegerPeers=;: expected 1 to 31 members"),
            ("g", "n0-a:1", "n1", "", "dLegerSelfId=n1: expected one of the ids in dLegerPeers=n0-a:1"),
            ("g", "n0-a:1", "n0", "n0;n7", "preferredLeaderId=n7: expected one of"),
            ("g", "n0-a:1;m0-a:2", "n0", "", "n0 and m0 have the same number"),
            ("g", "n0-a:1;n1-a:1", "n0", "", "n0 and n1 have the same address"),
        ] {
            let message = Group::parse(name, peers, me, preferred).unwrap_err().to_string();
            assert!(message.contains(line), "{message}");
        }
        for item in ["n0", "n-a:1", "node0-a:1", "0-a:1", "n0-a", "n0-:1", "n0-a:0", "n0-a:65536", "n0-a:1,n1-b:1"] {
            assert!(parse_peers(item).unwrap_err().starts_with(&format!("\"{item}\" is not")));
        }
    }
}
