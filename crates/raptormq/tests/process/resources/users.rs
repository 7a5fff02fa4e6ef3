//! `raptormq user`.

mod standby;

use std::fs::{self, File};
use std::process::Stdio;

use raptormq_client::{Client, ErrorKind};
use raptormq_testkit::process::{self, Exit, Process};
use raptormq_testkit::{Cluster, Controllers, until};
use serde_json::{Value, json};

use super::{assert_has, squeezed};
use crate::common::{raptormq, run};

const ADMIN_PASSWORD: &str = "the-administrators-password";
const SERVERS_PASSWORD: &str = "the-password-of-the-servers";
const KEYS: [(&str, &str); 3] = [
    ("authenticationEnabled", "true"),
    ("initAuthenticationUser", r#"{"username":"admin","password":"the-administrators-password"}"#),
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"servers","secretKey":"the-password-of-the-servers"}"#),
];

/// `broker-a` and `broker-b` with access control, and the administrator's context.
struct Secured {
    a: Cluster,
    b: Cluster,
}

impl Secured {
    async fn start() -> Secured {
        let broker =
            |name| KEYS.iter().fold(Cluster::builder().set("brokerName", name), |all, key| all.set(key.0, key.1));
        let a = broker("broker-a").start().await.unwrap();
        let b = broker("broker-b").set("namesrvAddr", a.namesrv_addr()).start().await.unwrap();

        let add = ["context", "add", "ops", "-n", a.namesrv_addr(), "--access-key", "admin"];
        let added = process::run(raptormq(a.directory()).args(add).env("RAPTORMQ_SECRET_KEY", ADMIN_PASSWORD));
        assert_eq!(added.status, Some(0), "{added:?}");
        let secured = Secured { a, b };
        secured.wait_for_masters(2).await;
        secured
    }

    async fn wait_for_masters(&self, count: usize) {
        let admin = Client::connect(self.a.namesrv_addr()).await.unwrap().admin();
        until("the masters are registered", async || {
            let groups = admin.cluster_info().await.unwrap().broker_addr_table;
            groups.values().filter(|group| group.broker_addrs.contains_key(&0)).count() == count
        })
        .await;
    }

    async fn stop_b(&mut self) {
        self.b.stop_broker().await;
        self.wait_for_masters(1).await;
    }

    async fn restart_b(&mut self) {
        self.b.restart_broker().await.unwrap();
        self.wait_for_masters(2).await;
    }

    fn run(&self, line: &str) -> Exit {
        run(self.a.directory(), &Vec::from_iter(line.split(' ').chain(["--context", "ops"])))
    }

    /// Checks the exit status, and a part of standard error. Returns standard output without its last line break.
    #[track_caller]
    fn ends(&self, line: &str, status: i32, error: &str) -> String {
        let exit = self.run(line);
        assert!(exit.status == Some(status) && exit.stderr.contains(error), "{line}: {exit:?}");
        squeezed(&exit.stdout).trim_end().to_owned()
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.ends(line, 0, "")
    }

    fn with_input(&self, line: &str, input: &str) -> Exit {
        let path = self.a.directory().join("input");
        fs::write(&path, input).unwrap();
        let mut command = raptormq(self.a.directory());
        command.args(line.split(' ')).args(["--context", "ops", "--password-stdin"]);
        Process::start(command.stdin(File::open(path).unwrap()).stdout(Stdio::piped()).stderr(Stdio::piped())).wait()
    }

    /// Whether a broker knows the password, whatever the user may do.
    async fn accepts(&self, address: &str, user: &str, password: &str) -> bool {
        let client = Client::builder().namesrv(self.a.namesrv_addr()).credentials(user, password);
        match client.connect().await.unwrap().admin().users(address).await {
            Ok(_) => true,
            Err(error) if error.kind() == ErrorKind::NotPermitted => error.to_string().contains("has no permission"),
            Err(error) => panic!("{error}"),
        }
    }

    /// Whether `broker-a` and `broker-b` know the password.
    async fn known(&self, user: &str, password: &str) -> [bool; 2] {
        let at_a = self.accepts(self.a.broker_addr(), user, password).await;
        [at_a, self.accepts(self.b.broker_addr(), user, password).await]
    }
}

#[tokio::test]
async fn a_user_is_created_granted_revoked_and_deleted() {
    let cluster = Secured::start().await;
    assert_has(&cluster.ok("user create shop --dry-run"), &["This creates user shop on broker-a, broker-b."]);
    let password = cluster.ends("user create shop", 0, "created user shop on broker-a, broker-b");
    assert_eq!((password.len(), cluster.known("shop", &password).await), (48, [true; 2]));

    assert_has(&cluster.ok("user grant shop --role producer --topic Orders"), &["broker-b +Pub on Topic:Orders"]);
    cluster.ok("user grant shop --role consumer --topic Orders --group billing");
    cluster.ok("user grant shop --role producer --topic Other --dry-run");
    cluster.ok("user revoke shop --role producer --topic Orders --yes");

    for (line, status, error) in [
        ("user create shop", 1, "user shop already exists"),
        ("user create a/b", 2, "expected 1 to 127 letters"),
        ("user create other --password secret", 2, "--password"),
        ("user grant shp --role producer --topic T", 3, "user shp does not exist (did you mean shop?)"),
        ("user grant shop --role consumer --topic T", 2, "a consumer needs a group"),
        ("user revoke shop --role consumer --topic Orders", 2, "add --yes"),
        ("user rotate shop", 2, "--grace"),
        ("user rotate shop --grace 60", 2, "such as 10m"),
        ("user rotate shop --grace 31d", 2, "at most 30d"),
        ("user rotate shop --grace 0", 2, "add --yes"),
        ("user rotate shop --finish --yes", 1, "nothing to finish"),
        ("user rotate servers --grace 1h", 2, "Add --dir"),
        ("user rotate admin --grace 1h", 2, "Name servers, controllers and consoles that have admin in their files"),
        ("user delete shop", 2, "add --yes"),
        ("user delete servers --yes", 1, "brokers sign as servers"),
        ("user delete admin --yes", 1, "this command signs as admin"),
    ] {
        cluster.ends(line, status, error);
    }
    let mut delete = raptormq(cluster.a.directory());
    delete.args("user delete admin --yes --context ops --access-key servers".split(' '));
    let exit = process::run(delete.env("RAPTORMQ_SECRET_KEY", SERVERS_PASSWORD));
    assert!(exit.status == Some(1) && exit.stderr.contains("would create admin again"), "{exit:?}");
    assert_eq!(cluster.with_input("user create other", "short\n").status, Some(2));

    let listed = cluster.ok("user list");
    assert_has(&listed, &["admin super enabled - everything", "Get,Sub on Group:billing", "\nGet,Sub on Topic:Orders"]);
    assert!(!listed.contains("Other") && !cluster.ok("user list --json").contains(&password), "{listed}");

    cluster.ok("user delete shop --yes");
    assert_eq!(cluster.known("shop", &password).await, [false; 2]);
    for _ in 0..2 {
        let created = cluster.with_input("user create shop", "a password of my own\n");
        assert!(created.status == Some(0) && created.stdout.is_empty(), "{created:?}");
    }
    assert_eq!(cluster.known("shop", "a password of my own").await, [true; 2]);
}

#[tokio::test]
async fn both_passwords_are_valid_until_the_rotation_ends() {
    let mut cluster = Secured::start().await;
    let first = cluster.ok("user create shop");
    let second = cluster.ends("user rotate shop --grace 1h", 0, "the old one ends at");
    assert_eq!(cluster.ok("user rotate shop --grace 1h"), second, "a repetition must not end the first password");
    assert_eq!(cluster.with_input("user rotate shop --grace 1h", "yet another password").status, Some(1));
    let listed: Value = serde_json::from_str(&cluster.ok("user list --json")).unwrap();
    assert!(listed["users"][2]["oldPasswordUntilMs"].is_i64(), "{listed}");

    cluster.stop_b().await;
    cluster.restart_b().await;
    assert_eq!([cluster.known("shop", &first).await, cluster.known("shop", &second).await], [[true; 2]; 2]);

    assert_eq!(cluster.ok("user rotate shop --finish --yes"), "");
    assert_eq!([cluster.known("shop", &first).await, cluster.known("shop", &second).await], [[false; 2], [true; 2]]);

    let third = cluster.ok("user rotate shop --grace 0.2s");
    until("the password ends by itself", async || cluster.known("shop", &second).await == [false; 2]).await;

    // A leak during a rotation ends both of its passwords.
    let fourth = cluster.ok("user rotate shop --grace 1h");
    let fifth = cluster.ok("user rotate shop --grace 0 --yes");
    for (password, is_valid) in [(third, false), (fourth, false), (fifth, true)] {
        assert_eq!(cluster.known("shop", &password).await, [is_valid; 2]);
    }
}

#[tokio::test]
async fn a_repetition_gives_a_missed_broker_the_same_password() {
    let mut cluster = Secured::start().await;
    let first = cluster.ok("user create shop");
    cluster.ok("user create former");

    cluster.stop_b().await;
    let late = cluster.ends("user create late", 4, "broker-b");
    cluster.ends("user delete former --yes", 4, "broker-b");
    cluster.ends("user rotate shop --grace 1h", 2, "A broker is missing");
    let second = cluster.ends("user rotate shop --grace 1h --yes", 4, "repeat the command");
    let admin = cluster.ends("user rotate admin --grace 0 --yes", 4, "the context ops now has the new password");

    // The context has a password that broker-b does not know.
    cluster.restart_b().await;
    assert_eq!(cluster.ok("user rotate admin --finish --yes"), "");
    assert_eq!(
        [cluster.known("admin", ADMIN_PASSWORD).await, cluster.known("admin", &admin).await],
        [[false; 2], [true; 2]]
    );

    cluster.ends("user list", 0, "broker-b has missed a change of user shop");
    cluster.ends("user create former", 1, "broker-b has missed the deletion");
    let lacking = format!("broker-b {}: there is no user late", cluster.b.broker_addr());
    cluster.ends("user grant late --role producer --topic Orders", 1, &lacking);
    assert_eq!(cluster.ok("user create late"), late);
    assert_eq!(cluster.ok("user rotate shop --grace 1h"), second);
    for (user, password) in [("late", late), ("shop", first), ("shop", second)] {
        assert_eq!(cluster.known(user, &password).await, [true; 2]);
    }
}

/// The command took itself for a repetition, and kept the password that had leaked.
#[tokio::test]
async fn a_leaked_password_ends_although_its_rotation_has_missed_a_broker() {
    let mut cluster = Secured::start().await;
    let file = cluster.a.directory().join("hosts/namesrv.conf");
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    let account = json!({ "accessKey": "admin", "secretKey": ADMIN_PASSWORD });
    fs::write(&file, format!("namesrvWriteCredentials={account}\n")).unwrap();

    cluster.stop_b().await;
    let leaked = cluster.ends("user rotate admin --grace 1h --yes", 4, "name servers and controllers that list admin");
    cluster.restart_b().await;

    // The file and broker-b still have the first password.
    let last = cluster.ends("user rotate admin --grace 0 --dir hosts --yes", 0, "has ended at the brokers");
    for (password, is_valid) in [(ADMIN_PASSWORD, false), (&leaked, false), (&last, true)] {
        assert_eq!(cluster.known("admin", password).await, [is_valid; 2]);
        assert_eq!(fs::read_to_string(&file).unwrap().contains(password), is_valid);
    }
}

#[tokio::test]
async fn a_password_that_cannot_be_written_replaces_none() {
    let cluster = Secured::start().await;
    let first = cluster.ok("user create shop");

    for (line, error) in [
        ("user rotate shop --grace 0 --yes", "nothing was changed"),
        ("user create other", "run raptormq user rotate other --grace 0"),
    ] {
        let full_disk = File::options().write(true).open("/dev/full").unwrap();
        let mut command = raptormq(cluster.a.directory());
        command.args(line.split(' ')).args(["--context", "ops"]);
        let exit = Process::start(command.stdout(full_disk).stderr(Stdio::piped())).wait();
        assert!(exit.status == Some(1) && exit.stderr.contains(error), "{line}: {exit:?}");
    }
    assert_eq!(cluster.known("shop", &first).await, [true; 2]);
}

#[tokio::test]
async fn a_rotation_survives_an_election() {
    let cluster = Secured::start().await;
    let controllers = Controllers::start(1).unwrap();
    let keys = [&KEYS[..], &[("brokerName", "broker-c")]].concat();
    let mut master = cluster.a.controlled(&controllers, &keys).unwrap();
    cluster.wait_for_masters(3).await;
    let slave = cluster.a.controlled(&controllers, &keys).unwrap();
    let admin = Client::connect(cluster.a.namesrv_addr()).await.unwrap().admin();
    let members = async || admin.cluster_info().await.unwrap().broker_addr_table.remove("broker-c");
    until("the slave is in sync", async || squeezed(&cluster.run("cluster status").stdout).contains("slave in sync"))
        .await;

    // The context leads to the controllers too.
    until("the controllers are found", async || cluster.run("controllers status").stdout.contains("broker-c of")).await;

    let first = cluster.ok("user create shop");
    let second = cluster.ok("user rotate shop --grace 1h");
    let servers = cluster.ok("user rotate servers --grace 1h --yes");
    master.stop().await;
    until("the election", async || {
        members().await.is_some_and(|group| group.broker_addrs.get(&0) == Some(&slave.addr()))
    })
    .await;
    for (user, password) in [("shop", &*first), ("shop", &second), ("servers", SERVERS_PASSWORD), ("servers", &servers)]
    {
        assert!(cluster.accepts(&slave.addr(), user, password).await, "{user}");
    }

    // Its file still has the old password of the servers.
    master.start().await.unwrap();
    until("the former master is in sync", async || {
        squeezed(&cluster.run("cluster status").stdout).contains("slave in sync")
    })
    .await;
    cluster.ends("user list", 0, "these brokers still sign with an old password of servers");
}

#[tokio::test]
async fn the_servers_files_get_both_passwords() {
    let cluster = Secured::start().await;
    let directory = cluster.a.directory().join("hosts");
    let servers = json!({ "accessKey": "servers", "secretKey": SERVERS_PASSWORD });
    let admin = json!({ "accessKey": "admin", "secretKey": ADMIN_PASSWORD });
    let files = [
        ("a/broker.conf", format!("# kept\n{}={}\n{}={servers}\n", KEYS[1].0, KEYS[1].1, KEYS[2].0)),
        ("a/namesrv.conf", format!("namesrvWriteCredentials=[{servers},{admin}]\n")),
        (
            "a/console.properties",
            format!("rocketmq.config.accessKey=admin\nrocketmq.config.secretKey={ADMIN_PASSWORD}\n"),
        ),
        ("a/rmq-proxy.json", format!("{:#}", json!({ (KEYS[2].0): servers.to_string() }))),
        ("a/store/config/auth.json", SERVERS_PASSWORD.to_owned()),
        ("other/broker.conf", format!(r#"{}={{"accessKey":"servers","secretKey":"of another cluster"}}"#, KEYS[2].0)),
    ];
    for (name, content) in &files {
        fs::create_dir_all(directory.join(name).parent().unwrap()).unwrap();
        fs::write(directory.join(name), content).unwrap();
    }
    let read = |index: usize| fs::read_to_string(directory.join(files[index].0)).unwrap();

    cluster.ends("user rotate servers --grace 1h --dir hosts", 1, "other/broker.conf line 1 has another password");
    cluster.ends("user rotate servers --grace 1h --dir typo", 1, "cannot read typo");
    assert_has(
        &cluster.ok("user rotate servers --grace 1h --dir hosts/a --dry-run"),
        &["It changes hosts/a/broker.conf"],
    );
    assert_eq!(read(0), files[0].1);

    let password =
        cluster.ends("user rotate servers --grace 1h --dir hosts/a", 0, "restart the servers one host at a time");
    let both = [format!(r#""secretKey":"{password}""#), format!(r#""oldSecretKey":"{SERVERS_PASSWORD}""#)];
    assert_has(&read(0), &["# kept\n", &both[0], &both[1], "oldSecretKeyUntil", ADMIN_PASSWORD]);
    assert_has(&read(1), &[&both[0], &both[1], ADMIN_PASSWORD]);
    assert_eq!(read(3), files[3].1.replace(SERVERS_PASSWORD, &password));
    assert_eq!([read(2), read(4)], [&*files[2].1, &*files[4].1]);

    // The host's own file has a setting that this copy lacked.
    fs::write(directory.join(files[0].0), format!("{}fileReservedTime=720\n", files[0].1)).unwrap();
    cluster.ends("user rotate servers --grace 1h --dir hosts/a", 0, "fetch those files, and repeat the command");
    assert_has(&read(0), &[&both[0], &both[1], "fileReservedTime=720"]);

    cluster.ends("user rotate servers --finish --dir hosts/a", 2, "The servers reject each other until");
    cluster.ok("user rotate servers --finish --dir hosts/a --yes");
    let new_admin = cluster.ok("user rotate admin --grace 0 --dir hosts/a --yes");
    for text in [read(0), read(1), read(2)] {
        assert!(
            text.contains(&new_admin) && !text.contains(ADMIN_PASSWORD) && !text.contains(SERVERS_PASSWORD),
            "{text}"
        );
    }
}

#[tokio::test]
async fn an_administrator_whom_the_name_server_rejects_learns_what_is_left_of_a_deletion() {
    let builder = Cluster::builder().set_namesrv("namesrvWriteCredentials", KEYS[2].1);
    let cluster = KEYS.iter().fold(builder, |all, key| all.set(key.0, key.1)).start().await.unwrap();
    let as_admin = |line: &str| {
        let mut command = raptormq(cluster.directory());
        command.args(line.split(' ')).args(["-n", cluster.namesrv_addr(), "--access-key", "admin"]);
        process::run(command.env("RAPTORMQ_SECRET_KEY", ADMIN_PASSWORD))
    };

    assert_has(&as_admin("user create alice --super").stderr, &["namesrvWriteCredentials, add alice"]);
    assert_eq!(as_admin("topic create Orders").status, Some(0));
    let exit = as_admin("topic delete Orders --yes");
    assert!(exit.status == Some(1) && exit.stderr.contains("its route remains"), "{exit:?}");
}
