//! Groups whose members disagree, on the dashboard, on the group's page and in `doctor`.

use raptormq_client::Client;
use raptormq_console::observer::Observer;
use raptormq_testkit::{Cluster, Peer, until};

use crate::support::{TestConsole, column, findings_of};

#[tokio::test]
async fn members_that_disagree_are_reported_without_lag() {
    let cluster = Cluster::builder().set("groupDisagreementGraceMillis", "1000").start().await.unwrap();
    let members = [(Peer::new(cluster.broker_addr()), "paid"), (Peer::new(cluster.broker_addr()), "refunded")];
    members[0].0.create_topic("T", 2).await;
    let site = TestConsole::start(&cluster, |_| {});
    let caller = site.caller();

    until("the dashboard reports both groups", async || {
        for (member, tag) in &members {
            member.join(tag, "agreed", "T", "*").await;
            member.join(tag, "tags", "T", tag).await;
            member.join("172.17.0.2@1", "twins", "T", "*").await;
        }
        column(&findings_of(&caller.get("overview").await), "subject") == ["tags", "twins"]
    })
    .await;

    let page = caller.get("group?group=twins").await;
    assert_eq!(column(&page["findings"], "kind"), ["repeatedClientId"]);
    assert_eq!(column(&page["clients"], "clientId"), ["172.17.0.2@1"; 2]);

    let client = Client::builder().namesrv(cluster.namesrv_addr()).connect().await.unwrap();
    let problems = Observer::new(&client.admin()).findings(|_| {}).await.problems;
    let problem = problems.iter().find(|problem| problem.json["kind"] == "differentFilters").unwrap();
    for words in ["group tags", "loses those messages", ": paid", ": refunded", "its own group"] {
        assert!(problem.sentence.contains(words), "{}", problem.sentence);
    }

    members[1].0.disconnect();
    caller.until("overview", |overview| findings_of(overview)[0].is_null()).await;
}
