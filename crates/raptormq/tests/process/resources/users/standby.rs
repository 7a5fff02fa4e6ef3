//! Rotations in a cluster that has a standby on another side.

use raptormq_testkit::process::{self, Exit, Server};
use raptormq_testkit::{Controllers, free_broker_port, until};
use tempfile::TempDir;

use super::{ADMIN_PASSWORD, KEYS, SERVERS_PASSWORD};
use crate::common::{raptormq, run, start_role};

/// A name server and a broker. They are processes, because a broker restarts itself when its state changes.
struct Side {
    broker: Option<Server>,
    port: u16,
    name_server: Option<Server>,
    name_server_port: u16,
    controllers: Option<Controllers>,
    /// The password in the broker's file.
    servers_password: String,
    home: TempDir,
}

impl Side {
    fn new(is_elected: bool) -> Side {
        let controllers = is_elected.then(|| Controllers::start(1).unwrap());
        let mut side = Side {
            broker: None,
            port: free_broker_port(),
            name_server: None,
            name_server_port: free_broker_port(),
            controllers,
            servers_password: SERVERS_PASSWORD.to_owned(),
            home: tempfile::tempdir().unwrap(),
        };
        side.start_name_server();
        side
    }

    fn start_name_server(&mut self) {
        let text = format!("listenPort={}", self.name_server_port);
        self.name_server = Some(start_role(self.home.path(), "namesrv", &text));
    }

    fn stop(&mut self) {
        self.broker.take().unwrap().stop("TERM");
        self.name_server.take().unwrap().stop("TERM");
    }

    fn namesrv_addr(&self) -> String {
        format!("127.0.0.1:{}", self.name_server_port)
    }

    fn start(&mut self, more: &str) {
        let mut text = format!(
            "listenPort={}\nbrokerName=a\nbrokerIP1=127.0.0.1\nbrokerIP2=127.0.0.1\nnamesrvAddr={}\n\
             mappedFileSizeCommitLog=8388608\nmaxHashSlotNum=10000\nmaxIndexNum=40000\nforwardSendsOnStopMillis=0\n{more}\n",
            self.port,
            self.namesrv_addr()
        );
        for (key, value) in KEYS {
            text += &format!("{key}={}\n", value.replace(SERVERS_PASSWORD, &self.servers_password));
        }
        if let Some(controllers) = &self.controllers {
            text += &format!("enableControllerMode=true\ncontrollerAddr={}\n", controllers.addresses());
        }
        self.broker = Some(start_role(self.home.path(), "broker", &text));
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// The other side's line for this one.
    fn as_peer(&self) -> String {
        format!("peerNamesrvAddr={}", self.namesrv_addr())
    }
}

/// The active side and its standby, with a context for each.
struct Sides {
    east: Side,
    west: Side,
    home: TempDir,
}

impl Sides {
    async fn start(is_elected: bool, of_standby: &str) -> Sides {
        let east = Side::new(is_elected);
        let west = Side::new(is_elected);
        let mut sides = Sides { east, west, home: tempfile::tempdir().unwrap() };
        for (name, side) in [("east", &sides.east), ("west", &sides.west)] {
            let add = ["context", "add", name, "-n", &side.namesrv_addr(), "--access-key", "admin"];
            let added = process::run(raptormq(sides.home.path()).args(add).env("RAPTORMQ_SECRET_KEY", ADMIN_PASSWORD));
            assert_eq!(added.status, Some(0), "{added:?}");
        }

        sides.east.start("");
        sides.until_ok("topic create Orders --context east", "").await;
        sides.until_ok("send Orders first --context east", "").await;
        let peer = format!("-k peerNamesrvAddr -v {}", sides.west.namesrv_addr());
        sides
            .until_ok(&format!("admin updateBrokerConfig -b {} {peer} --context east", sides.east.address()), "")
            .await;

        let keys = format!("{}\n{of_standby}", sides.east.as_peer());
        sides.west.start(&keys);
        sides
    }

    fn run(&self, line: &str) -> Exit {
        run(self.home.path(), &Vec::from_iter(line.split(' ')))
    }

    /// Repeats a command until it succeeds with this text on standard error.
    async fn until_ok(&self, line: &str, text: &str) {
        until(line, async || {
            let exit = self.run(line);
            if exit.status == Some(0) && exit.stderr.contains(text) { Ok(()) } else { Err(format!("{exit:?}")) }
        })
        .await;
    }
}

#[tokio::test]
async fn a_rotation_concerns_the_standby_and_its_context() {
    let sides = Sides::start(false, "").await;
    sides.until_ok("standby status --context west", "").await;

    sides.until_ok("user rotate servers --grace 1h --yes --context east", "").await;
    let outdated = format!("with the new one: {}, {}", sides.east.address(), sides.west.address());
    sides.until_ok("user list --context east", &outdated).await;

    sides.until_ok("user rotate admin --grace 1h --yes --context east", "the context west now has").await;
    sides.until_ok("user rotate admin --finish --yes --context east", "").await;
    sides.until_ok("standby status --context west", "").await;
}

/// The replaced broker knew only the old password, and the promoted one only the new. `rejoin` needs both brokers.
#[tokio::test]
async fn a_lost_side_rejoins_after_a_rotation() {
    for is_elected in [false, true] {
        let mut sides = Sides::start(is_elected, "").await;
        sides.until_ok("standby status --context west", "").await;
        sides.east.stop();
        sides.until_ok("standby failover --allow-data-loss --context west", "").await;
        sides.until_ok("user rotate admin --grace 0 --yes --context west", "keeps its password").await;

        sides.east.start_name_server();
        let peer = sides.west.as_peer();
        sides.east.start(&peer);
        sides.until_ok("user rotate admin --finish --yes --context west", "the context east now has").await;
        sides.until_ok("standby rejoin --context east", "").await;
    }
}

/// Each master rejected the other's queries, so both accepted sends, and `status` found no problem.
#[tokio::test]
async fn a_lost_side_with_the_servers_old_password_steps_aside() {
    for is_elected in [false, true] {
        let mut sides = Sides::start(is_elected, "").await;
        sides.until_ok("standby status --context west", "").await;
        sides.east.stop();
        sides.until_ok("standby failover --allow-data-loss --context west", "").await;

        let rotated = sides.run("user rotate servers --grace 0 --yes --context west");
        assert_eq!(rotated.status, Some(0), "{rotated:?}");
        sides.west.servers_password = rotated.stdout.trim().to_owned();
        sides.west.broker.take().unwrap().stop("TERM");
        let peer = sides.east.as_peer();
        sides.west.start(&peer);

        sides.east.start_name_server();
        let peer = sides.west.as_peer();
        sides.east.start(&peer);
        until("the lost side has stepped aside", async || {
            let exit = sides.run("standby status --json --context west");
            if exit.stdout.contains(r#""state":"replaced""#) { Ok(()) } else { Err(format!("{exit:?}")) }
        })
        .await;
    }
}

/// The errors blamed missing brokers, and one of them suggested a failover.
#[tokio::test]
async fn rejoin_names_the_side_that_rejects_the_password() {
    let sides = Sides::start(false, "").await;
    sides.until_ok("standby status --context west", "").await;
    sides.until_ok("standby detach --context west", "").await;
    let rotated = sides.run("user rotate admin --grace 0 --yes --context east");
    assert_eq!(rotated.status, Some(0), "{rotated:?}");

    let rejoin = ["standby", "rejoin", "-n", &sides.west.namesrv_addr(), "--access-key", "admin"];
    for (password, rejecting) in [(ADMIN_PASSWORD, &sides.east), (rotated.stdout.trim(), &sides.west)] {
        let exit = process::run(raptormq(sides.home.path()).args(rejoin).env("RAPTORMQ_SECRET_KEY", password));
        assert!(exit.stderr.contains(&format!("{} rejects this account", rejecting.address())), "{exit:?}");
    }
}

#[tokio::test]
async fn a_standby_that_is_behind_has_the_current_passwords() {
    let sides = Sides::start(true, "standbyBytesPerSecond=10").await;
    sides.until_ok("user rotate admin --grace 0 --yes --context east", "").await;
    sides.until_ok(&format!("admin getBrokerConfig -b {} --context east", sides.west.address()), "").await;
}
