//! The commands of controller mode find the leader, and reject input that would remove too much.

use raptormq_testkit::{Cluster, Controllers, until};

use crate::cluster::{call, ok, rejected};

#[tokio::test]
async fn any_member_leads_to_the_leader_and_a_stopped_one_is_passed_over() {
    let (cluster, mut controllers) = (Cluster::start().await.unwrap(), Controllers::start(3).unwrap());
    let _broker = cluster.controlled(&controllers, &[("brokerName", "broker-b")]).unwrap();
    let all = controllers.addresses();
    let shows_master = async |addresses: &str| {
        let line = format!("getSyncStateSet -a {addresses} -b broker-b");
        until(&line, async || call(&cluster, &line).await.out.contains("#MasterBrokerId\t1\n")).await;
    };
    for address in all.split(';') {
        shows_master(address).await;
    }
    controllers.stop(0).await;
    shows_master(&all).await;

    let update = format!("updateControllerConfig -a {all} -k enableElectUncleanMaster -v true");
    assert!(rejected(&cluster, &update).await.contains(&controllers.port(0).to_string()));
    let settings = ok(&cluster, &format!("getControllerConfig -a 127.0.0.1:{}", controllers.port(1))).await;
    assert!(settings.contains(&format!("{:50}=  false\n", "enableElectUncleanMaster")), "{settings}");
}

#[tokio::test]
async fn bad_options_and_a_wrong_port_are_explained() {
    let cluster = Cluster::start().await.unwrap();
    let clean = format!("cleanBrokerMetadata -a {} -bn broker-a", cluster.namesrv_addr());
    for (options, expected) in [
        ("", "clusterName option can not be empty"),
        ("-c DefaultCluster -b ;", "expected broker ids"),
        ("-c DefaultCluster -b 1,2", "expected broker ids"),
        ("-c DefaultCluster -b 1", "not a controller's port"),
    ] {
        let error = rejected(&cluster, &format!("{clean} {options}")).await;
        assert!(error.contains(expected), "{options}: {error}");
    }
    cluster.shutdown().await;
}
