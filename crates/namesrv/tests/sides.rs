//! The name servers of two regions, with brokers that only register, and a link that can be cut.

#![allow(clippy::unwrap_used)] // helpers of tests, too

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use raptormq_config::{Environment, NamesrvSettings};
use raptormq_namesrv::{RunningNamesrv, start};
use raptormq_protocol::body::{PERM_WRITE, RegisterBrokerBody, TopicConfig, TopicList};
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::RegisterBrokerRequestHeader;
use raptormq_protocol::json;
use raptormq_protocol::key_placement::{OUTAGES_FIELD, Outage};
use raptormq_protocol::roster::{IDENTITY_FIELD, PEER_IDENTITY, Topics};
use raptormq_protocol::route::{
    ClusterInfo, DETACHED_FIELD, KEY_QUEUES_FIELD, OTHER_SIDE_FIELD, REGISTERED_ONLY_FIELD, TopicRouteData,
    UNCONFIRMED_FIELD,
};
use raptormq_protocol::standby::STANDBY_ID_MIN;
use raptormq_remoting::{Client, ClientOptions, Request, Response, read_roster};
use raptormq_wait::{TIMEOUT, until};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Longer than any time for which a copy counts.
const LONG_MS: i64 = 200_000;

/// A name server, and the link on which the other region reaches it.
struct Side {
    namesrv: RunningNamesrv,
    clock_ms: Arc<AtomicI64>,
    link_address: String,
    is_cut: watch::Sender<bool>,
    /// How often the other region's name server has sent something.
    link_writes: Arc<AtomicI64>,
    _directory: TempDir,
}

/// A connection to one name server.
struct Peer {
    client: Client,
    address: String,
}

/// The group `a` has its master in the east, and a standby in the west. The group `b` has no standby.
struct Regions {
    east: Side,
    west: Side,
    a_at_east: Peer,
    a_at_west: Option<Peer>,
    standby: Peer,
    b: Peer,
}

const BOTH: &str = "a=east-a b=east-b";

#[tokio::test]
async fn a_standby_side_shows_a_group_without_a_standby_and_follows_its_changes() {
    let regions = Regions::start().await;
    let west = regions.west.peer();
    assert_eq!(west.groups(false).await, ["a", "b"]);
    assert_eq!(west.groups(true).await, ["a"]);

    // These topics need several pages.
    let names: Vec<String> = (0..9_000).map(|number| format!("{number:0>100}")).collect();
    regions.b.ok(registration_with("b", 0, "east-b", &names)).await;
    until("the west lists the new topics", async || {
        let response = west.ok(Request::new(RequestCode::GET_ALL_TOPIC_LIST_FROM_NAMESERVER)).await;
        let count = json::from_slice::<TopicList>(&response.body).unwrap().topic_list.len();
        if count == names.len() + 2 { Ok(()) } else { Err(count) }
    })
    .await;
}

#[tokio::test]
async fn a_standby_side_reports_the_outage_of_a_group_without_a_standby() {
    let regions = Regions::start().await;
    drop(regions.b);
    regions.west.until_shows("a=east-a").await;

    let west = regions.west.peer();
    let response = west.ok(route_request().field(KEY_QUEUES_FIELD, "true")).await;
    let outages = Outage::decode(response.fields.get(OUTAGES_FIELD));
    assert_eq!(Vec::from_iter(outages.iter().map(|outage| &outage.broker_name)), ["b"]);

    let cases = [(Topics::One("T"), "T", 1), (Topics::One("X"), "X", 0), (Topics::OfUnavailableGroups, "U", 1)];
    for (selection, topic, count) in cases {
        let roster = read_roster(&west.client, std::slice::from_ref(&west.address), selection, 0).await.unwrap();
        assert_eq!(roster.unavailable_for(topic).len(), count, "{selection:?}");
    }
}

#[tokio::test]
async fn a_topic_that_the_master_has_deleted_leaves_the_other_side() {
    let regions = Regions::start().await;
    let master = regions.a_at_west.as_ref().unwrap();
    let request = Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", "X");
    for topics in [vec!["X".to_owned()], Vec::new()] {
        master.ok(registration_with("a", 0, "east-a", &topics).field(IDENTITY_FIELD, PEER_IDENTITY)).await;
        let response = master.client.call(&master.address, request.clone(), TIMEOUT).await.unwrap();
        assert_eq!(response.is_success(), !topics.is_empty());
    }
}

#[tokio::test]
async fn drains_and_order_configurations_reach_the_other_side() {
    let regions = Regions::start().await;
    let east = regions.east.peer();
    for name in ["a", "b"] {
        east.ok(Request::new(RequestCode::WIPE_WRITE_PERM_OF_BROKER).field("brokerName", name)).await;
    }
    regions.west.until_shows("a=east-a(read-only) b=east-b(read-only)").await;

    east.ok(Request::new(RequestCode::UPDATE_NAMESRV_CONFIG).body("orderMessageEnable=true")).await;
    let order = Request::new(RequestCode::PUT_KV_CONFIG).field("namespace", "ORDER_TOPIC_CONFIG").field("key", "T");
    east.ok(order.field("value", "b:1;a:1")).await;
    for name in ["a", "b"] {
        east.ok(Request::new(RequestCode::ADD_WRITE_PERM_OF_BROKER).field("brokerName", name)).await;
    }
    regions.west.until_shows(&format!("{BOTH} order=b:1;a:1")).await;
}

#[tokio::test]
async fn a_standby_side_that_is_cut_off_keeps_its_routes_and_sends_clients_elsewhere() {
    let mut regions = Regions::start().await;
    regions.cut();
    regions.west.until_shows(&format!("{BOTH} unconfirmed")).await;
    regions.east.until_shows(BOTH).await;

    // A broker also requests routes. Its connection must outlast the client's, whose request is later.
    let client = regions.west.peer();
    regions.standby.ok(route_request()).await;
    let registration = regions.standby.client.connection(&regions.standby.address).unwrap();
    client.ok(route_request()).await;
    let connection = client.client.connection(&client.address);
    until("the client must choose again", async || connection.as_ref().is_none_or(|open| open.is_closed())).await;
    assert!(!registration.is_closed());

    for side in [&regions.east, &regions.west] {
        side.is_cut.send_replace(false);
    }
    regions.west.until_shows(BOTH).await;
}

#[tokio::test]
async fn a_failover_ends_the_routes_and_the_drains_of_the_lost_side() {
    let mut regions = Regions::start().await;
    regions.east.peer().ok(Request::new(RequestCode::WIPE_WRITE_PERM_OF_BROKER).field("brokerName", "a")).await;
    regions.west.until_shows("a=east-a(read-only) b=east-b").await;
    regions.cut();
    regions.west.until_shows("a=east-a(read-only) b=east-b unconfirmed").await;

    regions.standby.ok(registration("a", 0, "west-a").field(OTHER_SIDE_FIELD, &regions.east.link_address)).await;
    assert_eq!(regions.west.shows().await, "a=west-a");
}

#[tokio::test]
async fn a_side_with_a_master_of_its_own_sends_only_consumers_to_a_silent_side() {
    let mut regions = Regions::start().await;
    let local = regions.west.peer();
    local.ok(registration("c", 0, "west-c")).await;
    regions.east.until_shows(&format!("{BOTH} c=west-c")).await;

    regions.cut();
    regions.west.until_shows("a=east-a(read-only) c=west-c").await;
    regions.east.until_shows(BOTH).await;
}

#[tokio::test]
async fn a_detached_copy_and_production_never_lead_to_each_other() {
    let mut regions = Regions::start().await;
    let test_group = regions.west.peer();
    test_group.ok(registration("c", 0, "west-c")).await;
    regions.east.until_shows(&format!("{BOTH} c=west-c")).await;

    regions.a_at_west = None;
    until("production has left", async || regions.west.peer().master_of("a").await.is_none()).await;
    regions.standby.ok(registration("a", 0, "west-a").field(DETACHED_FIELD, "true")).await;
    assert_eq!(regions.west.shows().await, "a=west-a c=west-c");

    drop(regions.a_at_east);
    regions.east.until_shows("b=east-b").await;
}

#[tokio::test]
async fn an_unrelated_cluster_adds_nothing() {
    let east = Side::start().await;
    let unrelated = Side::start().await;
    let ours = east.peer();
    ours.ok(registration("a", 0, "east-a").field(OTHER_SIDE_FIELD, &unrelated.link_address)).await;
    let theirs = [unrelated.peer(), unrelated.peer()];
    theirs[0].ok(registration("a", 0, "other-a")).await;
    theirs[1].ok(registration("b", 0, "other-b")).await;

    // A reader begins a request only when it has finished with the previous response.
    let before = unrelated.link_writes.load(Ordering::Relaxed);
    until("the view was read", async || unrelated.link_writes.load(Ordering::Relaxed) > before + 2).await;
    assert_eq!(east.shows().await, "a=east-a");
}

impl Regions {
    async fn start() -> Regions {
        let east = Side::start().await;
        let west = Side::start().await;
        let regions = Regions {
            a_at_east: east.peer(),
            a_at_west: Some(west.peer()),
            standby: west.peer(),
            b: east.peer(),
            east,
            west,
        };

        let master = registration("a", 0, "east-a");
        let standby = registration("a", STANDBY_ID_MIN, "west-a");
        regions.a_at_east.ok(master.clone().field(OTHER_SIDE_FIELD, &regions.west.link_address)).await;
        regions.b.ok(registration("b", 0, "east-b")).await;
        regions.standby.ok(standby.field(OTHER_SIDE_FIELD, &regions.east.link_address)).await;
        regions.a_at_west.as_ref().unwrap().ok(master.field(IDENTITY_FIELD, PEER_IDENTITY)).await;

        regions.west.until_shows(BOTH).await;
        regions
    }

    fn cut(&mut self) {
        self.a_at_west = None;
        for side in [&self.east, &self.west] {
            side.is_cut.send_replace(true);
        }
    }
}

impl Side {
    async fn start() -> Side {
        let directory = tempfile::tempdir().unwrap();
        let home = directory.path().to_str().unwrap().to_owned();
        let mut settings = NamesrvSettings::new(&Environment { home, ..Environment::default() });
        settings.server.listen_port = 0;
        settings.server.bind_address = "127.0.0.1".to_owned();
        settings.server.io_threads = 1;

        let clock_ms = Arc::new(AtomicI64::new(1));
        let clock = Arc::clone(&clock_ms);
        let namesrv = start(settings, Arc::new(move || clock.load(Ordering::Relaxed))).unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let side = Side {
            link_address: listener.local_addr().unwrap().to_string(),
            namesrv,
            clock_ms,
            is_cut: watch::Sender::new(false),
            link_writes: Arc::default(),
            _directory: directory,
        };
        side.serve_link(listener);
        side
    }

    fn serve_link(&self, listener: TcpListener) {
        let target = self.namesrv.local_addr();
        let is_cut = self.is_cut.subscribe();
        let writes = Arc::clone(&self.link_writes);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(target).await else { return };
                let mut is_cut = is_cut.clone();
                let writes = Arc::clone(&writes);
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = is_cut.wait_for(|is_cut| *is_cut) => {}
                        _ = forward(client, server, &writes) => {}
                    }
                });
            }
        });
    }

    fn peer(&self) -> Peer {
        let address = self.namesrv.local_addr().to_string();
        Peer { client: Client::new(ClientOptions::default(), Arc::new(())), address }
    }

    /// The route of `T` as one line.
    async fn shows(&self) -> String {
        let response = self.peer().ok(route_request()).await;
        let route: TopicRouteData = json::from_slice(&response.body).unwrap();

        let mut words = BTreeMap::new();
        for (group, queues) in route.broker_datas.iter().zip(&route.queue_datas) {
            let master = group.broker_addrs.get(&0).map_or("none", String::as_str);
            let mark = if queues.perm & PERM_WRITE == 0 { "(read-only)" } else { "" };
            words.insert(&group.broker_name, format!("{}={master}{mark}", group.broker_name));
        }

        let mut words = Vec::from_iter(words.into_values());
        words.extend(route.order_topic_conf.iter().map(|order| format!("order={order}")));
        words.extend(response.fields.get(UNCONFIRMED_FIELD).map(|_| "unconfirmed".to_owned()));
        words.join(" ")
    }

    /// While the link is cut, much time passes with each attempt. A response may have been in flight at the cut.
    async fn until_shows(&self, expected: &str) {
        until(expected, async || {
            if *self.is_cut.borrow() {
                self.clock_ms.fetch_add(LONG_MS, Ordering::Relaxed);
            }
            let shown = self.shows().await;
            if shown == expected { Ok(()) } else { Err(shown) }
        })
        .await;
    }
}

impl Peer {
    async fn ok(&self, request: Request) -> Response {
        let response = self.client.call(&self.address, request, TIMEOUT).await.unwrap();
        assert!(response.is_success(), "{:?} {:?}", response.code, response.remark);
        response
    }

    async fn cluster(&self, is_registered_only: bool) -> ClusterInfo {
        let mut request = Request::new(RequestCode::GET_BROKER_CLUSTER_INFO);
        if is_registered_only {
            request = request.field(REGISTERED_ONLY_FIELD, "true");
        }
        json::from_slice(&self.ok(request).await.body).unwrap()
    }

    async fn groups(&self, is_registered_only: bool) -> Vec<String> {
        self.cluster(is_registered_only).await.broker_addr_table.into_keys().collect()
    }

    async fn master_of(&self, name: &str) -> Option<String> {
        self.cluster(true).await.broker_addr_table.remove(name)?.broker_addrs.remove(&0)
    }
}

async fn forward(mut client: TcpStream, mut server: TcpStream, writes: &AtomicI64) -> std::io::Result<()> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let requests = async {
        let mut buffer = [0; 4096];
        loop {
            let length = from_client.read(&mut buffer).await?;
            if length == 0 {
                return Ok(());
            }
            writes.fetch_add(1, Ordering::Relaxed);
            to_server.write_all(&buffer[..length]).await?;
        }
    };
    tokio::select! {
        result = requests => result,
        result = tokio::io::copy(&mut from_server, &mut to_client) => result.map(drop),
    }
}

fn route_request() -> Request {
    Request::new(RequestCode::GET_ROUTEINFO_BY_TOPIC).field("topic", "T")
}

fn registration(name: &str, id: i64, address: &str) -> Request {
    registration_with(name, id, address, &[])
}

/// A registration that never expires, with the topics `T`, `U` and these.
fn registration_with(name: &str, id: i64, address: &str, more_topics: &[String]) -> Request {
    let header = RegisterBrokerRequestHeader {
        broker_name: name,
        broker_addr: address,
        cluster_name: "C",
        broker_id: id,
        heartbeat_timeout_millis: Some(i64::MAX),
        enable_acting_master: Some(false),
        ..Default::default()
    };

    let mut body = RegisterBrokerBody::default();
    for name in ["T", "U"].into_iter().chain(more_topics.iter().map(String::as_str)) {
        let topic = TopicConfig { topic_name: name.to_owned(), ..Default::default() };
        body.topic_config_serialize_wrapper.topic_config_table.insert(name.to_owned(), topic);
    }
    Request::new(RequestCode::REGISTER_BROKER).header(&header).body(body.encode().unwrap())
}
