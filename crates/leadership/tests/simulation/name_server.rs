//! A name server's route for the one broker name. The real rule decides who may take a place in it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};

use raptormq_leadership::identity::{self, GroupId};
use raptormq_leadership::route::{self, Applicant, Decision, Holder, Place, Route};
use raptormq_protocol::route::MASTER_ID;

use crate::broker::Broker;
use crate::executor::now_ms;
use crate::network::{Address, Node};
use crate::setup::Defect;
use crate::trace::note;
use crate::world::{Group, World};

const HEARTBEAT_TIMEOUT_MS: u64 = 120_000;
const PROBE_TIMEOUT_MS: u64 = 10_000;

pub(crate) struct NameServer {
    world: Rc<World>,
    address: Address,
    places: RefCell<BTreeMap<i64, Entry>>,
    /// The id with which a master was last accepted, and that master's true group.
    owner: Cell<Option<(GroupId, Group)>>,
}

struct Entry {
    address: Address,
    process: Weak<Broker>,
    group: Group,
    group_id: Option<GroupId>,
    epoch: i64,
    heard_ms: u64,
    /// Since when a probe is unanswered.
    probed_ms: Option<u64>,
}

pub(crate) enum Rejection {
    OtherMaster(Address),
    OtherGroup,
}

impl NameServer {
    pub(crate) fn start(world: &Rc<World>, node: &Node<NameServer>) {
        if node.process().is_none() {
            let address = node.address;
            let server =
                NameServer { world: world.clone(), address, places: RefCell::default(), owner: Cell::new(None) };
            node.start(Rc::new(server));
        }
    }

    pub(crate) fn members(&self) -> BTreeSet<(i64, Address)> {
        self.expire();
        self.places.borrow().iter().map(|(id, entry)| (*id, entry.address)).collect()
    }

    pub(crate) fn master(&self) -> Option<Address> {
        self.expire();
        self.places.borrow().get(&MASTER_ID).map(|master| master.address)
    }

    /// Returns the master's address, if the broker is a slave.
    pub(crate) fn register(&self, broker: &Rc<Broker>) -> Result<Option<Address>, Rejection> {
        self.expire();
        let broker_id = broker.broker_id();
        let entry = self.entry_of(broker);
        let applicant = Applicant {
            is_master: broker_id == MASTER_ID,
            group_id: entry.group_id,
            epoch: entry.epoch,
            is_listed: self.places.borrow().values().any(|listed| listed.process.ptr_eq(&entry.process)),
        };

        match route::decide(&self.route(broker.address, broker_id), applicant) {
            Decision::Accept => self.accept(broker_id, entry),
            Decision::Superseded => self.unregister(broker.address),
            Decision::SecondMaster => return Err(Rejection::OtherMaster(self.probe_master().expect("a master"))),
            Decision::OtherGroup => {
                self.probe_master();
                return Err(Rejection::OtherGroup);
            }
        }
        Ok(if applicant.is_master { None } else { self.master() })
    }

    pub(crate) fn unregister(&self, address: &str) {
        self.places.borrow_mut().retain(|_, entry| entry.address != address);
    }

    fn entry_of(&self, broker: &Rc<Broker>) -> Entry {
        let disk = broker.disk();
        let is_blind = self.world.has_defect(Defect::RegistersAtOtherGroup);
        Entry {
            address: broker.address,
            process: Rc::downgrade(broker),
            group: broker.cluster().group,
            group_id: if is_blind { Some(GroupId(0)) } else { identity::registered_id(disk.group_id, &disk.record) },
            epoch: broker.registrar.epoch.get().unwrap_or(0).into(),
            heard_ms: now_ms(),
            probed_ms: None,
        }
    }

    fn route(&self, applicant: Address, broker_id: i64) -> Route {
        let places = self.places.borrow();
        let place = match places.get(&broker_id) {
            None => Place::Vacant,
            Some(holder) if holder.address == applicant => Place::Own,
            Some(holder) => Place::Taken(Holder {
                group_id: holder.group_id,
                epoch: holder.epoch,
                is_silent: holder.probed_ms.is_some_and(|probed_ms| now_ms() - probed_ms >= PROBE_TIMEOUT_MS),
            }),
        };

        let members = places.iter().filter(|(id, entry)| **id != MASTER_ID && entry.address != applicant);
        let member_ids = members.filter_map(|(_, entry)| entry.group_id).collect();
        Route { place, owner: self.owner.get().map(|(group_id, _)| group_id), member_ids }
    }

    fn accept(&self, broker_id: i64, entry: Entry) {
        if broker_id == MASTER_ID && self.master() != Some(entry.address) {
            note!("{} lists {} as the master", self.address, entry.address);
            self.check_takeover(&entry);
            self.world.ledger(entry.group).note_listing(&self.world, entry.address);
        }
        if broker_id == MASTER_ID
            && let Some(group_id) = entry.group_id
        {
            self.owner.set(Some((group_id, entry.group)));
        }

        self.unregister(entry.address);
        self.places.borrow_mut().insert(broker_id, entry);
    }

    /// A route stays with its group for as long as a listed broker of that group responds. A detached copy is another group.
    fn check_takeover(&self, master: &Entry) {
        let Some((owner_id, owner)) = self.owner.get() else { return };
        let places = self.places.borrow();
        let is_alive = places
            .values()
            .any(|entry| entry.group_id == Some(owner_id) && entry.probed_ms.is_none() && self.responds(entry));
        assert!(
            master.group == owner || !is_alive,
            "another group takes the route: {} at {}",
            master.address,
            self.address
        );
    }

    fn probe_master(&self) -> Option<Address> {
        let mut places = self.places.borrow_mut();
        let master = places.get_mut(&MASTER_ID)?;
        if !self.responds(master) {
            master.probed_ms.get_or_insert(now_ms());
        }
        Some(master.address)
    }

    fn responds(&self, entry: &Entry) -> bool {
        let process = self.world.network.reach(self.address, &self.world.machine(entry.address).node);
        process.is_some_and(|process| entry.process.ptr_eq(&Rc::downgrade(&process)))
    }

    /// Applies what has happened since the last request: closed connections, timeouts, and responses to probes.
    fn expire(&self) {
        let mut places = self.places.borrow_mut();
        places.retain(|_, entry| {
            if entry.probed_ms.is_some() && self.responds(entry) {
                entry.probed_ms = None;
            }
            let has_stopped = entry.process.upgrade().is_none_or(|broker| !broker.is_running());
            let is_closed = has_stopped && self.world.network.is_linked(self.address, entry.address);
            !is_closed && now_ms() - entry.heard_ms < HEARTBEAT_TIMEOUT_MS
        });

        if places.is_empty() {
            self.owner.set(None);
        }
    }
}
