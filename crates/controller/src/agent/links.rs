//! The connection to each controller, on which the agent looks for the leader and sends heartbeats. Each connection has
//! its own loops, so that a dead or silent controller does not delay the others.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use raptormq_protocol::code::ResponseCode;
use raptormq_protocol::collections::CollectTree;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::leader::{Links, Status};
use super::problem::Problem;
use super::requests::{self, Failure, Leader};
use super::view::Vendor;
use super::{Node, RETRY_DELAY_MIN, retry_delay};

/// The interval at which `controllerAddr` is read, and each controller is asked whether it is the leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the agent looks for the leader among the configured addresses only. The address that a follower names may
/// be an alias of a configured address, and that controller would get a needless second connection.
const NAMED_LEADER_DELAY: Duration = Duration::from_millis(200);
/// How long a request waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit for heartbeats that one controller has not answered.
const HEARTBEATS_IN_FLIGHT_MAX: usize = 256;

pub(super) async fn run(node: &Node) {
    tokio::join!(biased; read_addresses(node), add_named_leaders(node), run_links(node));
}

impl Node {
    /// Waits briefly for a leader.
    pub(super) async fn leader(&self) -> Result<Leader<'_>, Problem> {
        if self.links.read(|links| links.leader().is_none()) {
            self.search_leader();
            // The outcome is read below.
            let _ = timeout(LEADER_TIMEOUT, self.links.until(Links::is_search_over)).await;
        }

        self.links.read(|links| {
            let (address, vendor) = links.leader().ok_or_else(|| links.problem())?;
            Ok(Leader { node: self, address: address.to_owned(), vendor })
        })
    }

    /// Asks all controllers at once who the leader is.
    pub(super) fn search_leader(&self) {
        self.links.change(|links| links.search_count += 1);
    }

    pub(super) fn set_status(&self, address: &str, status: Status) {
        let leader_count = self.links.read(|links| links.leader_count);
        self.links.change(|links| links.set_status(address, status));
        if self.links.read(|links| links.leader_count != leader_count) {
            tracing::debug!(address, "found the leader of the controllers");
            self.shared.refresh.notify_one();
        }
    }
}

/// While `controllerAddr` is invalid or cannot be resolved, the previous addresses stay in use.
async fn read_addresses(node: &Node) {
    loop {
        let addresses = node.platform.controllers().await;
        node.links.change(|links| match addresses {
            Ok(addresses) => {
                links.configure(addresses.into_iter().collect_tree());
                links.address_error = None;
            }
            Err(error) => links.address_error = Some(error),
        });
        if let Some(error) = node.links.read(|links| links.address_error.clone()) {
            node.warn(&Problem::Addresses(error));
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn add_named_leaders(node: &Node) {
    let is_leaderless = |links: &Links| links.leader().is_none();
    loop {
        node.links.until(is_leaderless).await;
        if node.links.run_while(is_leaderless, sleep(NAMED_LEADER_DELAY)).await.is_some() {
            node.links.change(Links::add_named_leaders);
        }
    }
}

async fn run_links(node: &Node) {
    let mut addresses = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        let find_new = |links: &Links| links.by_address.keys().find(|it| !addresses.contains(*it)).cloned();
        tokio::select! {
            biased;
            Some(address) = running.next() => { addresses.remove(&address); }
            address = node.links.find(find_new) => {
                addresses.insert(address.clone());
                running.push(run_link(node, address));
            }
        }
    }
}

/// Returns the address when it is no longer used. The connection is left to expire: if another address leads to the
/// same controller, that controller would take a closed connection for the broker's death.
async fn run_link(node: &Node, address: String) -> String {
    let loops = async { tokio::join!(biased; probe(node, &address), send_heartbeats(node, &address)) };
    node.links.run_while(|links| links.by_address.contains_key(&address), loops).await;
    address
}

/// Keeps the status of the controller at `address` current.
async fn probe(node: &Node, address: &str) {
    let mut leader_seen_at = Instant::now();
    loop {
        let began = Instant::now();
        let search_count = node.links.read(|links| links.search_count);
        let mut request = pin!(requests::metadata(node, address));
        let response = match timeout(requests::TIMEOUT, &mut request).await {
            Ok(response) => response,
            Err(_) => {
                node.set_status(address, Status::Down(requests::timed_out(address).to_string()));
                // Only a request that is awaited to its end replaces a dead connection.
                request.await
            }
        };

        let status = match response {
            Ok(metadata) => Status::Up(metadata),
            Err(Failure::Rejected { code: ResponseCode::REQUEST_CODE_NOT_SUPPORTED, .. }) => {
                Status::Wrong(Problem::NotAController(address.to_owned()))
            }
            Err(denied @ Failure::Denied { .. }) => Status::Wrong(denied.into()),
            Err(failure) => Status::Down(failure.to_string()),
        };
        if let Status::Wrong(problem) = &status {
            node.warn(problem);
        }
        node.set_status(address, status);

        let delay = if node.links.read(|links| links.leader().is_some()) {
            leader_seen_at = Instant::now();
            CHECK_INTERVAL
        } else {
            retry_delay(leader_seen_at.elapsed(), CHECK_INTERVAL)
        };
        if timeout(delay, node.links.until(|links| links.search_count != search_count)).await.is_ok() {
            sleep_until(began + RETRY_DELAY_MIN / 2).await;
        }
    }
}

/// Only an address that has answered as a controller gets heartbeats, because a name server would accept them too.
async fn send_heartbeats(node: &Node, address: &str) {
    let vendor_of = |links: &Links| links.by_address.get(address).and_then(|link| link.vendor);
    loop {
        let vendor = node.links.find(vendor_of).await;
        node.links.run_while(|links| vendor_of(links) == Some(vendor), send_heartbeats_to(node, address, vendor)).await;
    }
}

async fn send_heartbeats_to(node: &Node, address: &str, vendor: Vendor) {
    loop {
        node.view().until(|view| view.sends_heartbeats(vendor)).await;
        node.view().run_while(|view| view.sends_heartbeats(vendor), beat(node, address)).await;
        node.platform.disconnect(address);
    }
}

/// Sends a heartbeat in each interval, when the report changes, and when the controller has come back.
async fn beat(node: &Node, address: &str) {
    let options = node.options();
    let interval = options.heartbeat_interval.min(options.heartbeat_timeout / 3).max(RETRY_DELAY_MIN / 5);
    let mut in_flight = FuturesUnordered::new();

    loop {
        let due = Instant::now() + interval;
        let (request, report) = requests::heartbeat(node);
        if in_flight.len() < HEARTBEATS_IN_FLIGHT_MAX {
            in_flight.push(node.platform.call(address, request));
        }

        let come_back = async {
            node.links.until(|links| !links.is_up(address)).await;
            node.links.until(|links| links.is_up(address)).await;
        };
        let responses = async {
            while let Some(response) = in_flight.next().await {
                if let Err(failure) = requests::check(address, response) {
                    handle_rejection(node, failure);
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = responses => {}
            () = come_back => {}
            _ = timeout_at(due, node.view().until(|view| (view.report(), view.condition) != report)) => {}
        }
    }
}

fn handle_rejection(node: &Node, failure: Failure) {
    if failure.is_unknown_broker() {
        // Count the leader as newly found, so that the next round registers again.
        node.links.change(|links| links.leader_count += 1);
        node.shared.refresh.notify_one();
    } else if failure.is_final() && !matches!(failure, Failure::NotSent(_)) {
        node.warn(&failure.into());
    }
}
