//! What a broker needs to tell its replicas from other peers; see `cluster::admission`.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raptormq_auth::AccessControl;
use raptormq_controller::Passwords;

/// How long a signed request admits its address. RocketMQ's slaves send one every 10 s, and ours before they connect.
const ADMITTED_FOR: Duration = Duration::from_secs(30);

/// The broker's access control, as the replication ports use it.
pub(crate) struct ReplicaPasswords {
    pub(super) control: Arc<AccessControl>,
    pub(super) are_required: bool,
}

impl Passwords for ReplicaPasswords {
    fn are_required(&self) -> bool {
        self.are_required
    }

    fn prove(&self, challenge: &[u8]) -> Vec<u8> {
        self.control.prove_replica(challenge)
    }

    fn accepts(&self, challenge: &[u8], proof: &[u8]) -> bool {
        self.control.is_replica_proof(challenge, proof)
    }
}

/// The addresses from which replicas that cannot send a proof have signed a request. The name servers list neither a
/// standby in another region, nor the private address of a slave whose `brokerIP1` is public.
///
/// Only administrators add entries, and those expire.
#[derive(Default)]
pub(crate) struct OldReplicas(Mutex<HashMap<IpAddr, Instant>>);

impl OldReplicas {
    pub(crate) fn note(&self, ip: IpAddr) {
        let mut seen = self.0.lock();
        seen.retain(|_, at| at.elapsed() < ADMITTED_FOR);
        seen.insert(ip.to_canonical(), Instant::now());
    }

    pub(crate) fn contains(&self, ip: IpAddr) -> bool {
        self.0.lock().get(&ip).is_some_and(|at| at.elapsed() < ADMITTED_FOR)
    }
}
