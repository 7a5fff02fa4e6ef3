//! Copies a slave's log from its replication port, if it does not serve the log at its main port.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raptormq_config::{Properties, host_port};
use raptormq_controller::Tls;
use raptormq_protocol::body::KVTable;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::release;
use raptormq_remoting::{Client, Request};
use raptormq_replication::{Following, Host, Slaves};
use raptormq_store::{Arrival, Store};
use tokio::time::{Instant, sleep};

use crate::cluster::configured::rules::Peer;
use crate::cluster::replica::Replica;
use crate::tables::peer;

/// How often the progress of a copy is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A copy ends when the log has not grown for this long.
const STALL_MAX: Duration = Duration::from_secs(3);

/// Returns when this log has every whole record of the slave's.
pub(in crate::cluster::configured) async fn copy_log(
    replica: &Arc<Replica>,
    client: &Client,
    slave: &Peer,
) -> Result<(), String> {
    if replicate(replica, client, slave).await? {
        return Ok(());
    }
    // RocketMQ's slaves store parts of records, so the end of their log may be out of reach.
    let info: KVTable = peer::fetch(client, &slave.address, RequestCode::GET_BROKER_RUNTIME_INFO).await?;
    if info.table.contains_key(release::VERSION_KEY) { Err("it has stopped sending".to_owned()) } else { Ok(()) }
}

/// Replicates from a slave, which serves its log like a master. Returns whether this log has reached the end of it.
async fn replicate(replica: &Arc<Replica>, client: &Client, slave: &Peer) -> Result<bool, String> {
    let following = Following::new(Some(ha_address_of(client, &slave.address).await?));
    let (store, host) = (replica.store(), Arc::new(Copier { replica: Arc::clone(replica), following }));
    let progress = async {
        let (mut log_end, mut grown_at) = (store.log_max_offset(), Instant::now());
        while log_end < slave.report.log_end() && grown_at.elapsed() < STALL_MAX {
            sleep(POLL_INTERVAL).await;
            if store.log_max_offset() > log_end {
                (log_end, grown_at) = (store.log_max_offset(), Instant::now());
            }
        }
        match host.following.status().last_read_ms {
            0 => Err("it has sent nothing; check its brokerIP2 and haListenPort".to_owned()),
            _ => Ok(log_end >= slave.report.log_end()),
        }
    };
    tokio::select! {
        () = raptormq_replication::follow(Arc::clone(&host)) => Ok(false),
        result = progress => result,
    }
}

/// Only a master responds to the request for this address, so it is taken from the slave's settings.
async fn ha_address_of(client: &Client, slave: &str) -> Result<String, String> {
    let response = client.call(slave, Request::new(RequestCode::GET_BROKER_CONFIG), peer::TIMEOUT).await;
    let response = response.map_err(|error| error.to_string())?;
    peer::check_success(&response)?;
    let settings = Properties::parse(Path::new(slave), &response.body).map_err(|error| error.to_string())?;
    let port = settings.get("haListenPort").and_then(|port| port.parse::<u16>().ok());
    let (host, port) = settings.get("brokerIP2").zip(port).ok_or("its settings lack brokerIP2 or haListenPort")?;
    Ok(host_port::join(host, port))
}

/// The broker as the host of such a copy. The connection is not the one that it would have to a master.
struct Copier {
    replica: Arc<Replica>,
    following: Following,
}

impl Host for Copier {
    fn store(&self) -> &Store {
        self.replica.store()
    }

    fn slaves(&self) -> &Slaves {
        self.replica.slaves()
    }

    fn following(&self) -> &Following {
        &self.following
    }

    fn now_ms(&self) -> i64 {
        self.replica.now_ms()
    }

    fn arrived(&self, arrivals: &[Arrival<'_>]) {
        self.replica.arrived(arrivals);
    }

    /// The logs were compared when the slave was chosen.
    async fn same_past(&self, _ha_address: &str) -> Result<(), String> {
        Ok(())
    }

    async fn resolve(&self, ha_address: &str) -> io::Result<Vec<SocketAddr>> {
        self.replica.resolve(ha_address).await
    }

    fn alternate_secret(&self) -> String {
        self.replica.alternate_secret()
    }

    fn tls(&self) -> Option<&dyn Tls> {
        self.replica.tls()
    }
}
