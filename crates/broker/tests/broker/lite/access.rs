//! A lite topic has the permissions of its parent topic and of the group, under access control 1.0 and 2.0.

use crate::acl::{self, call};
use crate::support::Peer;
use crate::users::{self, APP};

/// The requests of a lite consumer.
fn requests(topic: &str, group: &str) -> [String; 5] {
    let change =
        |topic, group| format!(r#"{{"action":"COMPLETE_REMOVE","clientId":"c","group":"{group}","topic":"{topic}"}}"#);
    let both = format!("topic={topic} consumerGroup={group}");
    let ack = format!("{both} liteTopic=a queueId=0 offset=0 extraInfo=x invisibleTime=1");
    [
        format!("200070 {both} clientId=c maxMsgNum=1 invisibleTime=1 pollTime=0 bornTime=0"),
        format!(r#"200071 body={{"subscriptionSet":[{},{}]}}"#, change("topicC", "groupC"), change(topic, group)),
        format!("200054 {both} clientId=c isLiteConsumer=true queueId=-1 pollTime=0 bornTime=0"),
        format!("200051 {ack}"),
        format!("200053 {ack}"),
    ]
}

/// The sender may consume `topicC` in `groupC`, neither of which exists, and has no permission for `topicA` and
/// `groupA`.
async fn check(peer: &Peer, login: &str) {
    for text in requests("topicC", "groupC") {
        let (code, remark) = call(peer, &format!("{login} {text}")).await;
        assert!(code == 0 || code == 17, "{text}: {code} {remark}");
    }
    let trigger = "200079 group=groupA".to_owned();
    for text in requests("topicA", "groupC").into_iter().chain(requests("topicC", "groupA")).chain([trigger]) {
        let (code, remark) = call(peer, &format!("{login} {text}")).await;
        assert!(code != 0 && remark.contains("permission"), "{text}: {code} {remark}");
    }
}

#[tokio::test]
async fn accounts_need_the_parent_and_the_group() {
    let (rig, _home) = acl::rig();
    check(&rig.peer(), "RocketMQ 12345678").await;
}

#[tokio::test]
async fn users_need_the_parent_and_the_group() {
    let (_rig, peer) = users::rig(&[("Topic:topicC", "Sub"), ("Group:groupC", "Sub")]).await;
    check(&peer, APP).await;
}
