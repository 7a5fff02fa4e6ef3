//! `haTlsMode`: replication and elections over TLS, with client certificates, host names and `haSharedSecret`.

use std::path::PathBuf;

use pem::Pem;
use raptormq_testkit::process::{Exit, Server};
use raptormq_testkit::{free_broker_port, until_blocking};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

use crate::common::{raptormq, run, start_role};

/// A name server, and the directories and ports of three brokers.
struct Servers {
    _name_server: Server,
    name_server_port: u16,
    ports: [u16; 3],
    /// `haListenPort`, or the port in `dLegerPeers`.
    ha_ports: [u16; 3],
    root: tempfile::TempDir,
}

impl Servers {
    fn new() -> Servers {
        let (root, name_server_port) = (tempfile::tempdir().unwrap(), free_broker_port());
        let name_server = start_role(root.path(), "namesrv", &format!("listenPort={name_server_port}"));
        let [ports, ha_ports] = [(); 2].map(|()| [(); 3].map(|()| free_broker_port()));
        Servers { _name_server: name_server, name_server_port, ports, ha_ports, root }
    }

    /// The keys of a broker with a certificate for `host` from a new CA, which it requires of all others too.
    fn certificates(&self, name: &str, host: &str) -> String {
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new([host.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        let files = [
            ("ca", Pem::new("CERTIFICATE", issuer.der().to_vec())),
            ("crt", Pem::new("CERTIFICATE", certificate.der().to_vec())),
            ("key", Pem::new("PRIVATE KEY", key.serialize_der())),
        ];
        let [ca, certificate, key] = files.map(|(extension, block)| {
            let path = self.root.path().join(format!("{name}.{extension}"));
            std::fs::write(&path, block.to_string()).unwrap();
            path.display().to_string()
        });
        let side = |side| {
            format!("tls.{side}.certPath={certificate}\ntls.{side}.keyPath={key}\ntls.{side}.trustCertPath={ca}\n")
        };
        side("server") + &side("client") + "tls.server.need.client.auth=require\ntls.client.verifyHostname=true\n"
    }

    fn home(&self, broker: usize) -> PathBuf {
        self.root.path().join(broker.to_string())
    }

    /// Writes a broker's configuration, and removes the log of its last run.
    fn configure(&self, broker: usize, keys: &str) {
        let home = self.home(broker);
        // There is none before the first run.
        let _ = std::fs::remove_dir_all(home.join("logs"));
        std::fs::create_dir_all(&home).unwrap();
        let text = format!(
            "listenPort={}\nhaListenPort={}\nnamesrvAddr=127.0.0.1:{}\nbrokerName=broker-a\nbrokerIP1=127.0.0.1\n\
             brokerIP2=127.0.0.1\nmappedFileSizeCommitLog=1048576\nmaxHashSlotNum=10000\nmaxIndexNum=40000\n{keys}",
            self.ports[broker], self.ha_ports[broker], self.name_server_port
        );
        std::fs::write(home.join("broker.conf"), text).unwrap();
    }

    fn start(&self, broker: usize, keys: &str) -> Server {
        self.configure(broker, keys);
        let mut command = raptormq(&self.home(broker));
        command.args(["broker", "-c", "broker.conf"]);
        Server::start(command)
    }

    fn master(&self, keys: &str) -> Server {
        self.start(0, &format!("brokerRole=SYNC_MASTER\ninSyncReplicas=2\nslaveTimeout=60000\n{keys}"))
    }

    fn slave(&self, keys: &str) -> Server {
        self.start(1, &format!("brokerRole=SLAVE\nbrokerId=1\n{keys}"))
    }

    fn member_keys(&self, id: usize) -> String {
        let peers = [0, 1, 2].map(|id| format!("n{id}-127.0.0.1:{}", self.ha_ports[id])).join(";");
        format!(
            "enableDLegerCommitLog=true\ndLegerGroup=g\ndLegerPeers={peers}\ndLegerSelfId=n{id}\nhaSharedSecret=hush\n\
             forwardSendsOnStopMillis=0\n"
        )
    }

    fn member(&self, id: usize, keys: &str) -> Server {
        self.start(id, &(self.member_keys(id) + keys))
    }

    fn tool(&self, words: &[&str]) -> Exit {
        run(self.root.path(), &[words, &["-n", &format!("127.0.0.1:{}", self.name_server_port)]].concat())
    }

    /// Sends a message, and waits until these brokers have it.
    fn replicate(&self, body: &str, brokers: &[usize]) {
        until_blocking(body, || self.tool(&["send", "T", body]).status == Some(0));
        for broker in brokers {
            until_blocking(body, || self.read(*broker, "store/commitlog/00000000000000000000").contains(body));
        }
    }

    fn read(&self, broker: usize, file: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.home(broker).join(file)).unwrap_or_default()).into_owned()
    }

    /// The lines of a broker's log that have all these parts.
    fn lines(&self, broker: usize, parts: &[&str]) -> usize {
        let log = self.read(broker, "logs/rocketmqlogs/broker.log");
        log.lines().filter(|line| parts.iter().all(|part| line.contains(part))).count()
    }

    fn logs(&self, broker: usize, parts: &[&str]) {
        until_blocking(&format!("{parts:?} at {broker}"), || self.lines(broker, parts) > 0);
    }
}

#[test]
fn a_pair_uses_tls_when_both_brokers_do() {
    let servers = Servers::new();
    let certificates = servers.certificates("a", "127.0.0.1");
    // A broker without haTlsMode has the default certificate, which the other one would reject.
    let keys = |mode| match mode {
        "disabled" => "haSharedSecret=hush\n".to_owned(),
        mode => format!("haSharedSecret=hush\nhaTlsMode={mode}\n{certificates}"),
    };
    for (master, slave, tls) in [
        ("disabled", "permissive", false),
        ("permissive", "permissive", true),
        ("permissive", "enforcing", true),
        ("enforcing", "permissive", true),
        ("permissive", "disabled", false),
    ] {
        let _brokers = (servers.master(&keys(master)), servers.slave(&keys(slave)));
        let name = format!("{master}-{slave}");
        until_blocking(&name, || servers.tool(&["send", &name, "x"]).status == Some(0));
        servers.replicate(&format!("body of {name}"), &[1]);
        servers.logs(0, &["slave connected", &format!("tls={tls}")]);
        until_blocking("the slave copies the topic", || servers.read(1, "store/config/topics.json").contains(&name));
        assert_eq!(servers.lines(0, &["ERROR"]) + servers.lines(1, &["ERROR"]), 0, "{name}");
    }
}

#[test]
fn a_slave_copies_metadata_over_tls_too() {
    let servers = Servers::new();
    let certificates = servers.certificates("a", "127.0.0.1");
    // The master's main port rejects plain text, and the slave has neither tls.enable nor useTLS.
    let _master =
        servers.master(&format!("haTlsMode=enforcing\ntls.server.mode=enforcing\nuseTLS=false\n{certificates}"));
    let file = servers.root.path().join("tls.properties");
    std::fs::write(&file, &certificates).unwrap();
    let file = format!("-Dtls.config.file={}", file.display());
    for mode in ["permissive", "enforcing"] {
        let master = format!("127.0.0.1:{}", servers.ports[0]);
        let created = servers.tool(&["admin", "-Dtls.enable=true", &file, "updateTopic", "-b", &master, "-t", mode]);
        assert_eq!(created.status, Some(0), "{created:?}");
        let _slave = servers.slave(&format!("haTlsMode={mode}\n{certificates}"));
        until_blocking(mode, || servers.read(1, "store/config/topics.json").contains(mode));
    }
}

#[test]
fn a_pair_with_incompatible_settings_logs_why_and_replicates_nothing() {
    let servers = Servers::new();
    let permissive = |name, host| format!("haTlsMode=permissive\n{}", servers.certificates(name, host));
    let (a, b, named) = (permissive("a", "127.0.0.1"), permissive("b", "127.0.0.1"), permissive("c", "broker.example"));
    for (master, slave, broker, reason) in [
        ("haTlsMode=enforcing", "", 0, "it sent plain text, and this broker has haTlsMode=enforcing"),
        ("", "haTlsMode=enforcing", 1, "it does not use TLS, and this broker has haTlsMode=enforcing"),
        (&a, &b, 1, "this broker's tls.client.trustCertPath"),
        (&named, &named, 1, "not valid for name"),
        ("haTlsMode=permissive", "haTlsMode=permissive", 1, "tls.client.authServer=false"),
        (&a, "haTlsMode=permissive\ntls.client.authServer=false", 1, "it requires a client certificate"),
        (&format!("{a}haSharedSecret=one"), &format!("{a}haSharedSecret=two"), 1, "haSharedSecret"),
    ] {
        let _brokers = (servers.master(master), servers.slave(slave));
        servers.logs(broker, &["ERROR", reason]);
        assert_eq!(servers.lines(0, &["slave connected"]), 0, "{reason}");
    }
}

#[test]
fn a_group_turns_tls_on_and_off_one_member_at_a_time_and_fails_over_with_it() {
    let servers = Servers::new();
    let certificates = servers.certificates("a", "127.0.0.1");
    let mut members = [0, 1, 2].map(|id| Some(servers.member(id, "")));
    servers.replicate("before TLS", &[0, 1, 2]);
    let mut previous = "disabled";
    for (round, mode) in ["permissive", "enforcing", "permissive", "disabled"].into_iter().enumerate() {
        let keys = format!("haTlsMode={mode}\n{certificates}");
        for (id, member) in members.iter_mut().enumerate() {
            assert_eq!(member.take().unwrap().stop("TERM").status, Some(0));
            *member = Some(servers.member(id, &keys));
            servers.replicate(&format!("round {round}, member {id}"), &[0, 1, 2]);
            for other in (0..3).filter(|other| *other != id && mode != "disabled") {
                let tls = other < id || previous != "disabled";
                servers.logs(id, &["connected to a member", &format!("n{other}"), &format!("tls={tls}")]);
            }
            assert_eq!(servers.lines(id, &["was rejected as a member"]), 0, "round {round}, member {id}");
        }
        if mode == "enforcing" {
            // One of these is the master.
            for (id, member) in members.iter_mut().enumerate() {
                *member = None;
                servers.replicate(&format!("without member {id}"), &[(id + 1) % 3, (id + 2) % 3]);
                *member = Some(servers.member(id, &keys));
                servers.replicate(&format!("with member {id}"), &[0, 1, 2]);
            }
        }
        previous = mode;
    }
}

#[test]
fn members_with_incompatible_settings_log_why_once() {
    let servers = Servers::new();
    let _members = [
        servers.member(0, &format!("haTlsMode=enforcing\n{}", servers.certificates("a", "127.0.0.1"))),
        servers.member(1, &format!("haTlsMode=permissive\n{}", servers.certificates("b", "127.0.0.1"))),
        servers.member(2, ""),
    ];
    let expected = [
        (0, ["n2 at", "it does not use TLS"]),
        (0, ["connecting from", "it sent plain text"]),
        (1, ["n0 at", "this broker's tls.client.trustCertPath"]),
        (2, ["n0 at", "haTlsMode=enforcing"]),
    ];
    expected.iter().for_each(|(member, parts)| servers.logs(*member, parts));
    // After five seconds of further attempts.
    servers.logs(0, &["no master is available"]);
    for (member, parts) in expected {
        assert_eq!(servers.lines(member, &parts), 1, "{parts:?}");
    }
    assert_eq!(servers.lines(1, &["connected to a member", "n0"]), 0);
}

#[test]
fn a_duplicate_id_is_named_although_the_first_member_waits_for_tls() {
    let servers = Servers::new();
    let _first = servers.member(0, "haTlsMode=enforcing");
    servers.configure(1, &servers.member_keys(0));
    let ended = run(&servers.home(1), &["broker", "-c", "broker.conf"]);
    assert!(ended.status != Some(0) && ended.stderr.contains("haTlsMode and dLegerSelfId=n0"), "{ended:?}");
}

#[test]
fn settings_that_would_protect_nothing_are_reported_at_the_start() {
    let servers = Servers::new();
    for (keys, error) in [
        ("haTlsMode=permissive\ntls.server.mode=disabled", "tls.server.mode must be set"),
        ("haTlsMode=enforcing\ntls.test.mode.enable=false", "tls.server.certPath must be set"),
        ("tls.client.verifyHostname=true\ntls.client.authServer=false", "when tls.client.verifyHostname=true"),
    ] {
        servers.configure(0, keys);
        let ended = run(&servers.home(0), &["broker", "-c", "broker.conf"]);
        assert!(ended.status != Some(0) && ended.stderr.contains(error), "{ended:?}");
    }
    let unverified = ["-Dtls.enable=true", "-Dtls.client.verifyHostname=true", "-Dtls.client.authServer=false"];
    let ended = servers.tool(&[&["admin"], &unverified[..], &["clusterList"]].concat());
    assert!(ended.status != Some(0) && ended.stderr.contains("when tls.client.verifyHostname=true"), "{ended:?}");
}
