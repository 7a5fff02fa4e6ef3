//! A controller as a process and inside a name server, and the commands that operate it.

use std::os::unix::net::UnixDatagram;
use std::path::Path;

use raptormq_testkit::process::{self, Exit, Server};
use raptormq_testkit::{TIMEOUT, free_broker_port, until_blocking};

use crate::common::{launcher, run, script, start_role};

fn free_address() -> String {
    format!("127.0.0.1:{}", free_broker_port())
}

fn port(address: &str) -> &str {
    address.rsplit(':').next().unwrap()
}

/// The file of member `index` of a group.
fn member(index: usize, addresses: &[&str]) -> String {
    let peers: Vec<_> = addresses.iter().enumerate().map(|(index, address)| format!("n{index}-{address}")).collect();
    format!(
        "controllerDLegerGroup=group1\ncontrollerDLegerPeers={}\ncontrollerDLegerSelfId=n{index}\n",
        peers.join(";")
    )
}

/// Runs a command line without quotes.
fn call(home: &Path, line: &str) -> Exit {
    run(home, &line.split(' ').collect::<Vec<_>>())
}

/// Repeats a command line until it succeeds and prints `text`, and returns its output.
fn until_prints(home: &Path, line: &str, text: &str) -> String {
    until_blocking(&format!("`{line}` prints {text}"), || match call(home, line) {
        ended if ended.status == Some(0) && ended.stdout.contains(text) => Ok(ended.stdout),
        ended => Err(format!("{ended:?}")),
    })
}

#[track_caller]
fn assert_ends(ended: &Exit, status: i32, text: &str) {
    let has_text = ended.stdout.contains(text) || ended.stderr.contains(text);
    assert!(ended.status == Some(status) && has_text, "expected {status} and {text}: {ended:?}");
}

#[test]
fn a_controller_boots_like_rocketmqs_and_is_ready_once_it_has_a_leader() {
    let (homes, addresses) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), [(); 2].map(|()| free_address()));
    let (home, addresses) = (homes[0].path(), addresses.each_ref().map(String::as_str));
    let systemd = UnixDatagram::bind(home.join("notify")).unwrap();
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    std::fs::write(home.join("controller.conf"), member(0, &addresses)).unwrap();
    let mut command = script(home, "runserver.sh");
    command.args(["-Xmx1g", "org.apache.rocketmq.controller.ControllerStartup", "-c", "controller.conf"]);
    command.env("NOTIFY_SOCKET", home.join("notify"));
    let first = Server::start(command);
    assert_eq!(first.boot_line, "The Controller Server boot success. serializeType=JSON");
    let mut notification = [0; 8];
    systemd.recv(&mut notification).unwrap();
    assert_eq!(&notification, b"READY=1\n");

    let (health, status) = (format!("health {}", first.id()), format!("controllers status -a {}", addresses[0]));
    assert_ends(&call(home, &health), 1, "not ready: ");
    assert_ends(&call(home, &status), 1, "there is no leader");
    assert_ends(&call(home, "doctor -c controller.conf"), 1, "FAIL  controller: there is no leader");
    let _second = start_role(homes[1].path(), "controller", &member(1, &addresses));
    until_prints(home, &health, ": ready");
    until_prints(home, &status, "  follower\n");
    until_prints(home, "doctor -c controller.conf", "failures: 0, warnings: 0");

    let update = format!("admin updateControllerConfig -a {} -k enableElectUncleanMaster -v true", addresses[0]);
    assert_ends(&call(home, &update), 0, "success");
    assert_eq!(first.stop("TERM").status, Some(0));
    assert!(std::fs::read_to_string(home.join("logs/rocketmqlogs/controller.log")).unwrap().contains(" - stopped"));
    let printed = call(home, "mqcontroller -c controller.conf -p");
    assert_ends(&printed, 0, "load config properties file OK, controller.conf\n");
    assert_ends(&printed, 0, "\nenableElectUncleanMaster=true\n");
    assert_ends(&printed, 0, "warning: enableElectUncleanMaster=true: ");
}

#[test]
fn a_bad_start_has_rocketmqs_exit_status() {
    let home = tempfile::tempdir().unwrap();
    assert_ends(&call(home.path(), "controller -x"), 1, "usage: mqcontroller [-c <arg>] [-h] [-n <arg>] [-p]");
    assert_ends(&call(home.path(), "controller -c missing.conf"), 255, "missing.conf");
    let not_listed = member(1, &[&free_address()]);
    for (role, text) in [("controller", ""), ("namesrv", "listenPort=0\nenableControllerInNamesrv=true\n")] {
        let ended = process::run(&mut launcher(home.path()).role(role, &format!("{text}{not_listed}")).unwrap());
        assert_ends(&ended, 255, "controllerDLegerSelfId");
        assert!(!ended.stdout.contains("boot success"), "{ended:?}");
        assert_ends(&call(home.path(), &format!("doctor -c {role}.conf")), 1, "controllerDLegerSelfId");
    }
}

#[test]
fn a_name_server_runs_a_jraft_controller_with_its_credentials() {
    let (home, [namesrv, peer, address]) = (tempfile::tempdir().unwrap(), [(); 3].map(|()| free_address()));
    let text = format!(
        "listenPort={}\nenableControllerInNamesrv=true\ncontrollerType=jRaft\njRaftServerId={peer}\njRaftInitConf={peer}\n\
         jRaftControllerRPCAddr={address}\nnamesrvWriteCredentials={{\"accessKey\":\"admin\",\"secretKey\":\"12345678\"}}\n",
        port(&namesrv)
    );
    let (home, server) = (home.path(), start_role(home.path(), "namesrv", &text));
    server.line_with("The ControllerManager boot success. serializeType=JSON");
    let expected = format!("#ControllerLeaderId\t{peer}\n#ControllerLeaderAddress\t{address}\n#Peer:\t{address}\n");
    until_prints(home, &format!("admin getControllerMetaData -a {address}"), &expected);
    assert_ends(&call(home, "doctor -c namesrv.conf"), 0, &format!("the leader is {address}"));
    assert_ends(&call(home, &format!("controllers status -a {namesrv}")), 1, "not a controller's port");

    let update = format!("admin updateControllerConfig -a {address} -k notifyBrokerRoleChanged -v false");
    assert_ends(&call(home, &update), 1, "CODE: 16");
    std::fs::create_dir(home.join("conf")).unwrap();
    std::fs::write(home.join("conf/tools.yml"), "accessKey: admin\nsecretKey: '12345678'\n").unwrap();
    assert_ends(&call(home, &format!("{update} -Drocketmq.home.dir=.")), 0, "success");
    assert_eq!(std::fs::read_to_string(home.join("namesrv.conf")).unwrap(), text + "notifyBrokerRoleChanged=false\n");
    assert_eq!(server.stop("TERM").status, Some(0));
}

#[test]
fn a_controller_is_added_and_another_removed() {
    let (homes, addresses) = ([(); 2].map(|()| tempfile::tempdir().unwrap()), [(); 2].map(|()| free_address()));
    let (home, [old, new]) = (homes[0].path(), addresses.each_ref().map(String::as_str));
    assert_ends(&call(home, &format!("controllers status -a {old}")), 1, "check that the controller is running");
    let first = start_role(home, "controller", &member(0, &[old]));
    until_prints(home, &format!("controllers status -a {old}"), "leader");
    let _second = start_role(homes[1].path(), "controller", &member(1, &[old, new]));
    assert_ends(&call(home, &format!("controllers add -a {old} --id n1 --address {new}")), 0, "added n1");
    assert_ends(&call(home, &format!("controllers remove -a {old} --id n0")), 0, "removed n0");
    until_prints(home, &format!("controllers status -a {new} --json"), r#""leaderId":"n1""#);
    first.stop("TERM");
    until_prints(home, &format!("controllers status -a {new}"), &format!("group1:\n  n1  {new}  leader\n"));
}

#[test]
fn an_exported_state_is_imported_unless_the_brokers_have_moved_on() {
    let homes = [(); 5].map(|()| tempfile::tempdir().unwrap());
    let (home, [namesrv, old, new, first, second]) = (homes[0].path(), [(); 5].map(|()| free_address()));
    let _namesrv = start_role(home, "namesrv", &format!("listenPort={}\n", port(&namesrv)));
    let _old = start_role(homes[1].path(), "controller", &member(0, &[&old]));
    let _new = start_role(homes[2].path(), "controller", &member(0, &[&new]));
    // The long timeouts keep a busy machine from changing the group.
    let broker = |address: &str, controller: &str| {
        format!(
            "brokerName=broker-a\nbrokerIP1=127.0.0.1\nbrokerIP2=127.0.0.1\nlistenPort={}\nnamesrvAddr={namesrv}\n\
             enableControllerMode=true\ncontrollerAddr={controller}\ncontrollerHeartBeatTimeoutMills=60000\n\
             haMaxTimeSlaveNotCatchup=60000\nmappedFileSizeCommitLog=1048576\nmaxHashSlotNum=10000\nmaxIndexNum=40000\n",
            port(address)
        )
    };
    let (status, export) =
        (format!("controllers status -a {old}"), format!("controllers export -a {old} -o state.json"));
    let import = format!("controllers import -a {new} -n {namesrv} --file state.json");
    let _master = start_role(homes[3].path(), "broker", &broker(&first, &old));
    until_prints(home, &export, "master 1, epoch 1, sync state set [1] of 1");
    let _slave = start_role(homes[4].path(), "broker", &broker(&second, &old));
    until_prints(home, &status, "sync state set [1, 2]");
    until_prints(home, &format!("admin haStatus -b {first}"), "#InSyncSlaveNum\t1");
    assert_ends(&call(home, &import), 1, &format!("outdated: broker-a: {first} has 1 slaves in sync, not 0"));

    until_prints(home, &export, "saved to state.json");
    until_prints(home, &format!("{import} --dry-run"), "would import broker-a of DefaultCluster: master 1, epoch 1");
    assert_ends(&call(home, &format!("admin electMaster -a {old} -c DefaultCluster -bn broker-a -b 2")), 0, &second);
    until_prints(home, &format!("admin getBrokerEpoch -b broker-a -n {namesrv}"), &format!("{second}\n#brokerId\t0"));
    assert_ends(&call(home, &import), 1, &format!("outdated: broker-a: {second} has "));
    until_prints(home, &format!("controllers status -a {new} --json"), r#""groups":[]"#);

    let imported = "broker-a of DefaultCluster: master 2, epoch 2, sync state set [1, 2] of 2";
    until_prints(home, &status, imported);
    until_prints(home, &format!("controllers import -a {new} --from {old}"), &format!("imported {imported}"));
    assert_ends(&call(home, &format!("controllers import -a {new} --file namesrv.conf")), 1, "expected a file that");

    let doctor = |controller: &str| {
        std::fs::write(home.join("broker.conf"), broker(&free_address(), controller)).unwrap();
        call(home, "doctor -c broker.conf")
    };
    assert!(doctor(&old).stdout.contains(&format!("ok    controller: the leader is {old}")));
    assert_ends(&doctor(&namesrv), 1, "not a controller's port");
    assert_ends(&doctor(&format!("{old};{new}")), 1, "the controllers disagree about their group");
}
