//! Runs work for as long as a broker keeps the role that an election has given it.

use raptormq_controller::Role;
use tokio::sync::watch;

/// Runs `work` until it is done or `role` has ended. Returns `false` if the elector is gone.
///
/// `work` is dropped only after the channel's read lock was released. Its destructors may call the elector, which
/// publishes roles while it holds its own lock.
pub async fn while_in_role(roles: &mut watch::Receiver<Role>, role: &Role, work: impl Future<Output = ()>) -> bool {
    let role_end = async { roles.wait_for(|next| !is_same_role(next, role)).await.is_ok() };

    tokio::select! {
        biased;
        has_elector = role_end => has_elector,
        () = work => true,
    }
}

/// A master keeps its role for the whole epoch, whether or not it accepts sends.
fn is_same_role(one: &Role, other: &Role) -> bool {
    match (one, other) {
        (Role::Master { epoch, .. }, Role::Master { epoch: other, .. }) => epoch == other,
        _ => one == other,
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    /// Only ends the test if it has deadlocked.
    const PUBLISH_TIMEOUT: Duration = Duration::from_secs(30);

    /// When dropped, waits for an elector's thread that publishes a role.
    struct WaitsForElector(watch::Sender<Role>);

    impl Drop for WaitsForElector {
        fn drop(&mut self) {
            let elector = self.0.clone();
            let (done, published) = mpsc::channel();
            std::thread::spawn(move || done.send(elector.send_replace(Role::None)));
            assert!(published.recv_timeout(PUBLISH_TIMEOUT).is_ok(), "the elector cannot publish a role");
        }
    }

    #[tokio::test]
    async fn the_elector_can_publish_a_role_while_the_work_of_the_last_one_is_dropped() {
        let role = Role::Slave { epoch: 1, master: 0, master_address: "master:10911".to_owned() };
        let (elector, mut roles) = watch::channel(role.clone());

        let work = async {
            let _guard = WaitsForElector(elector.clone());
            elector.send_replace(Role::None);
            pending().await
        };

        assert!(while_in_role(&mut roles, &role, work).await);
    }
}
