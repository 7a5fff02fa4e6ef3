//! [`Controllers`]: a group of controllers in this process.

use anyhow::Context as _;
use raptormq_config::ControllerSettings;
use raptormq_controller_server::RunningController;
use tempfile::TempDir;

use crate::cluster::{LOOPBACK, environment, properties, reject_warnings};
use crate::ports::free_broker_port;

/// Controllers on free loopback ports and in a temporary directory. Dropping the group stops them abruptly.
pub struct Controllers {
    members: Vec<Member>,
    // Dropped last.
    _directory: TempDir,
}

struct Member {
    port: u16,
    settings: ControllerSettings,
    /// `None` while it is stopped.
    running: Option<RunningController>,
}

impl Controllers {
    /// Starts `count` controllers. They may not have a leader yet when this returns.
    ///
    /// # Errors
    /// One fails to start.
    pub fn start(count: usize) -> anyhow::Result<Controllers> {
        Controllers::start_with(count, &[])
    }

    /// Like [`Controllers::start`], with additional keys.
    ///
    /// # Errors
    /// A key is unknown, a value is invalid, or a controller fails to start.
    pub fn start_with(count: usize, pairs: &[(&str, &str)]) -> anyhow::Result<Controllers> {
        let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
        let ports: Vec<u16> = (0..count).map(|_| free_broker_port()).collect();
        let peers: Vec<_> =
            ports.iter().enumerate().map(|(index, port)| format!("n{index}-{LOOPBACK}:{port}")).collect();
        let (peers, mut members) = (peers.join(";"), Vec::new());
        for (index, port) in ports.into_iter().enumerate() {
            let id = format!("n{index}");
            let mut settings = ControllerSettings::new(&environment(&directory.path().join(&id), ""));
            let own = [
                ("bindAddress", LOOPBACK),
                ("controllerDLegerGroup", "controllers"),
                ("controllerDLegerPeers", &peers),
                ("controllerDLegerSelfId", &id),
            ];
            reject_warnings(settings.load(&properties(own.iter().chain(pairs).copied()))?)?;
            members.push(Member { port, running: Some(run(&settings)?), settings });
        }
        Ok(Controllers { members, _directory: directory })
    }

    /// The value for `controllerAddr`.
    pub fn addresses(&self) -> String {
        self.members.iter().map(|member| format!("{LOOPBACK}:{}", member.port)).collect::<Vec<_>>().join(";")
    }

    /// The port of one controller.
    pub fn port(&self, index: usize) -> u16 {
        self.members[index].port
    }

    /// Shuts one down cleanly, if it is running.
    pub async fn stop(&mut self, index: usize) {
        if let Some(running) = self.members[index].running.take() {
            running.shutdown().await;
        }
    }

    /// Shuts one down, if it is running, and starts it again with its data.
    ///
    /// # Errors
    /// The start fails.
    pub async fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        self.stop(index).await;
        let member = &mut self.members[index];
        member.running = Some(run(&member.settings)?);
        Ok(())
    }
}

fn run(settings: &ControllerSettings) -> anyhow::Result<RunningController> {
    raptormq_controller_server::start(settings.clone()).context("cannot start the controller")
}
