//! Agents and a controller with real ports, files and threads.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raptormq_controller::agent::{Agent, AgentOptions, BoundAgent, check_identity};
use raptormq_controller::{Elector as _, Role, Running};
use raptormq_controller_server::RunningController;
use raptormq_remoting::{Client, ClientOptions};
use raptormq_wait::until_blocking;

use crate::simulation::controller_settings;
use crate::tcp::{Empty, port};

fn start_controller(root: &Path, credentials: &str) -> RunningController {
    let mut settings = controller_settings("n0", "n0-127.0.0.1:0");
    settings.controller.controller_store_path = root.join("controller").to_str().unwrap().into();
    settings.controller.controller_write_credentials = credentials.into();
    raptormq_controller_server::check_settings(&settings).unwrap();
    raptormq_controller_server::start(settings).unwrap()
}

fn start_agent(identity_path: &Path, controller: &RunningController, host: Arc<Empty>) -> (Agent, Running) {
    let options = AgentOptions {
        cluster_name: "East".into(),
        broker_name: "b".into(),
        broker_address: port(21).local_addr().unwrap().to_string(),
        identity_path: identity_path.to_owned(),
        heartbeat_interval: Duration::from_millis(100),
        heartbeat_timeout: Duration::from_secs(60),
        poll_interval: Duration::from_millis(100),
        election_priority: 0,
        is_learner: false,
    };

    let address = format!("localhost:{}", controller.local_addr().port());
    let client = Client::new(ClientOptions::default(), Arc::new(()));
    let bound = BoundAgent::new(options, client, Box::new(move || address.clone()), true).unwrap();
    (bound.agent(), bound.start(host, false).unwrap())
}

#[test]
fn a_broker_keeps_its_id_at_a_new_address_and_its_file_serves_no_other_group() {
    let root = tempfile::tempdir().unwrap();
    let controller = start_controller(root.path(), "");
    let path = root.path().join("store/brokerIdentity");
    let host = Arc::new(Empty::default());
    let mut last_epoch = 0;

    for _ in 0..2 {
        let (agent, _running) = start_agent(&path, &controller, host.clone());
        let epoch = until_blocking("the role of master", || {
            if let Role::Master { epoch, .. } = *agent.role().borrow() { Some(epoch) } else { None }
        });
        assert!(epoch > std::mem::replace(&mut last_epoch, epoch));
        assert_eq!((agent.slave_id(), &*fs::read_to_string(&path).unwrap()), (Some(1), "East#b#1"));
    }

    assert!(check_identity(&path, "East", "b").is_ok());
    let rejection = |name| check_identity(&path, "East", name).unwrap_err().to_string();
    assert!(rejection("c").contains("brokerIdentity: the store belongs to brokerName=b"));
    assert_eq!(rejection("b#"), "brokerName=b#: in controller mode the name must not contain #");
}

#[test]
fn a_broker_without_credentials_is_told_the_key() {
    let root = tempfile::tempdir().unwrap();
    let host = Arc::new(Empty::default());
    let controller = start_controller(root.path(), r#"{"accessKey":"brokers","secretKey":"a-long-secret"}"#);
    let (agent, _running) = start_agent(&root.path().join("brokerIdentity"), &controller, host.clone());
    until_blocking("the warning", || host.warnings.lock().contains("controllerWriteCredentials"));
    assert_eq!(*agent.role().borrow(), Role::None);
}
