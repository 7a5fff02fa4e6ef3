//! Roles, and changes of users and policies that have no effect.

use std::time::Duration;

use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;
use raptormq_testkit::{Cluster, Peer, until};

use crate::cluster::{self, Outcome};

const USER_STORE: (&str, &str) = (
    "authenticationMetadataProvider",
    "org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider",
);
const ALL: &str = "-c DefaultCluster";
const UNENFORCED: &str = "permissions are not enforced";

/// The brokers of these tests store users without checking them. The warning about that has its own test.
async fn call(cluster: &Cluster, line: &str) -> Outcome {
    let mut outcome = cluster::call(cluster, line).await;
    outcome.errors = outcome.errors.split_inclusive('\n').filter(|line| !line.contains(UNENFORCED)).collect();
    outcome
}

async fn ok(cluster: &Cluster, line: &str) -> String {
    call(cluster, line).await.success(line)
}

async fn rejected(cluster: &Cluster, line: &str) -> String {
    call(cluster, line).await.failure(line)
}

async fn with_user() -> Cluster {
    let cluster = Cluster::builder().set(USER_STORE.0, USER_STORE.1).start().await.unwrap();
    ok(&cluster, &format!("createUser {ALL} -u app -p secret")).await;
    cluster
}

async fn until_prints(cluster: &Cluster, line: &str, condition: impl Fn(&str) -> bool) {
    until(line, async || condition(&call(cluster, line).await.out)).await;
}

/// Asserts that the command exits with 0 and warns on standard error, and prints "success" only if it changed something.
async fn warns(cluster: &Cluster, line: &str, warning: &str) {
    let outcome = call(cluster, line).await;
    assert!(outcome.status == 0 && outcome.errors.contains(warning), "{line}: {outcome:?}");
    let ending = if outcome.errors.contains("nothing to") { " changed nothing." } else { " success." };
    assert!(outcome.out.lines().all(|line| line.ends_with(ending)), "{line}: {outcome:?}");
}

#[tokio::test]
async fn a_role_reaches_slaves_and_a_broker_that_fails_does_not_stop_the_others() {
    let mut cluster = with_user().await;
    let slave = cluster.slave(1, &[USER_STORE]).await.unwrap();
    // A second master, which does not know the user, and whose name sorts first.
    let other_settings = [USER_STORE, ("brokerName", "a-new"), ("brokerRole", "ASYNC_MASTER")];
    let other = cluster.slave(0, &other_settings).await.unwrap();
    until_prints(&cluster, "clusterList", |out| out.contains(&slave.addr()) && out.contains(&other.addr())).await;
    until_prints(&cluster, &format!("listUser -b {}", slave.addr()), |out| out.contains("app")).await;
    let grant = format!("grantRole {ALL} -u app -r consumer -t Orders -g readers --reply");
    let policies = async |cluster: &Cluster, address: &str| ok(cluster, &format!("listAcl -b {address}")).await;

    assert!(call(&cluster, &format!("{grant} --dry-run")).await.out.contains("would grant the role of app"));
    assert_eq!(policies(&cluster, cluster.broker_addr()).await, "");
    assert!(rejected(&cluster, &grant).await.contains(&format!("broker {}: there is no user app", other.addr())));
    let granted = policies(&cluster, cluster.broker_addr()).await;
    assert!(granted.contains("Topic:DefaultCluster_REPLY_TOPIC"), "{granted}");
    until_prints(&cluster, &format!("listAcl -b {}", slave.addr()), |out| out == granted).await;

    let list = format!("listUser {ALL}");
    assert!(call(&cluster, &list).await.errors.contains("repeat their last changes: app"));
    ok(&cluster, &format!("createUser -b {} -u app -p secret", other.addr())).await;
    assert_eq!(call(&cluster, &list).await.errors, "");
    assert!(ok(&cluster, &grant).await.contains(&format!("{} success: nothing to change", cluster.broker_addr())));
    assert_eq!(policies(&cluster, &other.addr()).await, granted);
    for _ in 0..2 {
        ok(&cluster, &format!("revokeRole {ALL} -u app -r consumer -t Orders -g readers")).await;
        assert_eq!(ok(&cluster, &format!("listAcl {ALL}")).await, "");
    }

    assert!(
        rejected(&cluster, &format!("grantRole -b {} -u app -r producer -t T", slave.addr()))
            .await
            .contains("is a slave")
    );
    warns(&cluster, &format!("updateUser -b {} -u app -s disable", slave.addr()), "change the master too").await;
    let master = cluster.broker_addr().to_owned();
    cluster.stop_broker().await;
    until_prints(&cluster, "clusterList", |out| !out.contains(&master)).await;
    assert!(rejected(&cluster, &grant).await.contains("has no master"));
    assert!(rejected(&cluster, &format!("deleteUser {ALL} -u app")).await.contains("has no master"));
}

#[tokio::test]
async fn a_change_that_misses_a_broker_is_a_failure() {
    let cluster = with_user().await;
    for (name, its_cluster) in [("absent", "DefaultCluster"), ("unrelated", "Other")] {
        let builder =
            Cluster::builder().set("namesrvAddr", cluster.namesrv_addr()).set("authenticationEnabled", "true");
        builder.set("brokerName", name).set("brokerClusterName", its_cluster).start().await.unwrap().shutdown().await;
    }
    for change in ["revokeRole -r producer -t Orders", "updateUser -s disable", "deleteUser"] {
        assert!(rejected(&cluster, &format!("{change} {ALL} -u app")).await.contains("broker absent is down"));
    }
    let listed = call(&cluster, &format!("listUser {ALL}")).await;
    assert_eq!((listed.status, listed.out.as_str()), (0, ""));
    assert!(listed.errors.contains("absent has been down") && !listed.errors.contains("unrelated"), "{listed:?}");
    ok(&cluster, "deleteKvConfig -s AUTHENTICATING_BROKERS -k absent").await;
    assert!(rejected(&cluster, &format!("createUser {ALL} -u app -p secret")).await.contains("absent has been down"));
}

/// Makes a change at the master, and grants `user` a role before the change has reached the slave.
async fn assert_role_waits_for(cluster: &Cluster, slave: &str, change: &str, user: &str) {
    ok(cluster, &format!("{change} -b {}", cluster.broker_addr())).await;
    let lagging_copy = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        // This fails if the slave has copied its master's users in the meantime.
        call(cluster, &format!("{change} -b {slave}")).await;
    };
    let grant = format!("grantRole {ALL} -u {user} -r producer -t Orders");
    let (granted, ()) = tokio::join!(ok(cluster, &grant), lagging_copy);
    assert!(granted.contains(&format!("grant role to {slave} success")), "{granted}");
}

#[tokio::test]
async fn a_role_waits_for_a_slave_that_does_not_have_the_new_user_yet() {
    let cluster = with_user().await;
    let slave = cluster.slave(1, &[USER_STORE]).await.unwrap();
    until_prints(&cluster, "clusterList", |out| out.contains(&slave.addr())).await;
    until_prints(&cluster, &format!("listUser -b {}", slave.addr()), |out| out.contains("app")).await;
    assert_role_waits_for(&cluster, &slave.addr(), "createUser -u new -p secret", "new").await;
}

#[tokio::test]
async fn a_role_waits_for_a_slave_that_still_has_a_deleted_deny() {
    let cluster = with_user().await;
    ok(&cluster, &format!("createAcl {ALL} -s User:app -r Topic:Orders -a All -d Deny")).await;
    let slave = cluster.slave(1, &[USER_STORE]).await.unwrap();
    until_prints(&cluster, "clusterList", |out| out.contains(&slave.addr())).await;
    until_prints(&cluster, &format!("listAcl -b {}", slave.addr()), |out| out.contains("Deny")).await;
    assert_role_waits_for(&cluster, &slave.addr(), "deleteAcl -s User:app -r Topic:Orders", "app").await;
}

#[tokio::test]
async fn a_role_that_a_deny_prevents_or_a_wider_entry_keeps_is_a_failure() {
    let cluster = with_user().await;
    ok(&cluster, &format!("createAcl {ALL} -s User:app -r Topic:Secrets -a All -d Deny")).await;
    ok(&cluster, &format!("createAcl {ALL} -s User:app -r Topic:* -a Pub -d Allow")).await;
    let (role, before) =
        (format!("-b {} -u app -r producer", cluster.broker_addr()), ok(&cluster, &format!("listAcl {ALL}")).await);
    assert!(
        rejected(&cluster, &format!("grantRole {role} -t Orders,Secrets")).await.contains("conflicts with the role")
    );
    assert!(rejected(&cluster, &format!("revokeRole {role} -t Orders")).await.contains("[Allow Pub on Topic:*]"));
    assert!(rejected(&cluster, &format!("grantRole {role} -t T --noTrace --traceTopic U")).await.contains("exclude"));
    assert_eq!(ok(&cluster, &format!("listAcl {ALL}")).await, before);
}

#[tokio::test]
async fn deleting_a_default_entry_requires_its_policy_type() {
    let cluster = with_user().await;
    let entry = format!("{ALL} -s User:app -r Topic:*");
    ok(&cluster, &format!("createAcl {entry} -a Pub,Sub -d Allow --policyType default")).await;
    ok(&cluster, &format!("createAcl {ALL} -s User:app -r Group:g -a Sub -d Allow")).await;
    warns(&cluster, &format!("updateAcl {entry} -a Sub -d Allow"), "still applies").await;
    warns(&cluster, &format!("deleteAcl {entry}"), "the Default entry [Allow Pub,Sub on Topic:*] remains").await;
    assert!(rejected(&cluster, &format!("deleteAcl {entry}")).await.contains("--policyType Default"));
    // As RocketMQ's mqadmin sends it.
    let untyped = Request::new(RequestCode::AUTH_DELETE_ACL).field("subject", "User:app").field("resource", "Topic:*");
    let response = Peer::new(cluster.broker_addr()).call(untyped).await;
    assert!(!response.is_success() && response.remark.unwrap().starts_with("Nothing was deleted"));

    assert!(rejected(&cluster, &format!("deleteAcl {entry} --policyType Defualt")).await.contains("Custom or Default"));
    assert!(
        rejected(&cluster, &format!("deleteAcl {ALL} -s User:app --policyType Default")).await.contains("needs -r")
    );
    ok(&cluster, &format!("deleteAcl {entry} --policyType Default")).await;
    assert!(!ok(&cluster, &format!("listAcl {ALL}")).await.contains("Topic:*"));
    warns(&cluster, &format!("deleteAcl {entry} --policyType Default"), "nothing to delete").await;
}

#[tokio::test]
async fn a_change_of_users_without_effect_is_pointed_out() {
    let cluster = with_user().await;
    let between = format!("-f {0} -t {0}", cluster.broker_addr());
    warns(&cluster, &format!("deleteUser {ALL} -u ap"), "there is no such user").await;
    let revoked = ok(&cluster, &format!("revokeRole {ALL} -u app -r consumer -t Orders -g readers")).await;
    assert!(revoked.contains("changed nothing") && !revoked.contains("success"), "{revoked}");
    assert!(rejected(&cluster, &format!("copyUser {between} -u ap")).await.contains("has no user ap"));
    assert!(rejected(&cluster, &format!("copyAcl {between} -s User:app")).await.contains("has no policies"));
    ok(&cluster, &format!("updateUser {ALL} -u app -t Super")).await;
    warns(&cluster, &format!("createAcl {ALL} -s User:app -r * -a All -d Deny"), "do not limit a Super user").await;
    let blank =
        Request::new(RequestCode::AUTH_UPDATE_USER).field("username", "app").body(r#"{"password":""}"#.to_owned());
    assert!(Peer::new(cluster.broker_addr()).call(blank).await.remark.unwrap().starts_with("Nothing was changed"));
}

#[tokio::test]
async fn every_command_says_that_permissions_are_not_enforced() {
    let cluster = with_user().await;
    let between = format!("-f {0} -t {0}", cluster.broker_addr());
    for line in [
        format!("createUser {ALL} -u other -p secret"),
        format!("updateUser {ALL} -u other -s disable"),
        format!("deleteUser {ALL} -u other"),
        format!("getUser {ALL} -u app"),
        format!("listUser {ALL}"),
        format!("copyUser {between}"),
        format!("createAcl {ALL} -s User:app -r Topic:T -a Pub -d Allow"),
        format!("updateAcl {ALL} -s User:app -r Topic:T -a Sub -d Allow"),
        format!("getAcl {ALL} -s User:app"),
        format!("listAcl {ALL} --json"),
        format!("copyAcl {between}"),
        format!("deleteAcl {ALL} -s User:app"),
        format!("grantRole {ALL} -u app -r producer -t T"),
        format!("revokeRole {ALL} -u app -r producer -t T"),
    ] {
        let outcome = cluster::call(&cluster, &line).await;
        assert_eq!((outcome.status, outcome.errors.matches(UNENFORCED).count()), (0, 1), "{line}: {outcome:?}");
    }
}
