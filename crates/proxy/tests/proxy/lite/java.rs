use super::*;
use raptormq_testkit::Cluster;
struct Jvm(std::process::Child);
impl Drop for Jvm {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
async fn jvm(ns: &str, dir: &std::path::Path) -> Jvm {
    let c = std::process::Command::new("sh")
        .args(["/work/shared/kit/java-cluster/run.sh", "broker"])
        .env("DATA", dir)
        .env("LIB", "/work/wt/java55/lib")
        .env("NAMESRV_ADDR", ns)
        .env("JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1 -Xshare:auto")
        .env("EXTRA_CONF", "enableLmq=true\nenableMultiDispatch=true\ntimerWheelEnable=false")
        .spawn()
        .unwrap();
    let j = Jvm(c);
    for _ in 0..400 {
        if Peer::new("127.0.0.1:10911").try_call(Request::new(RequestCode::GET_BROKER_CONFIG)).await.is_ok() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
    tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    j
}
#[tokio::test]
#[ignore]
async fn java() {
    let mut cluster = Cluster::start().await.unwrap();
    cluster.stop_broker().await;
    let dir = tempfile::tempdir().unwrap();
    let j = jvm(cluster.namesrv_addr(), dir.path()).await;
    let broker = Peer::new("127.0.0.1:10911");
    set_up(&broker, &[("lite.sub.model", "Exclusive")]).await;
    route_is(&cluster, |r| r.queue_datas.len() == 1).await;
    let proxy = proxy(
        &cluster,
        Mode::Cluster,
        &[
            ("grpcClientConsumerMinLongPollingTimeoutMillis", "0"),
            ("renewAheadTimeMillis", "600000"),
            ("renewSchedulePeriodMillis", "300"),
        ],
    );
    let client = Client::new(&proxy, "c");
    let (mut stream, _) = client.exchange_settings(lite_settings("T")).await;
    synced(&client, CompleteAdd, &[]).await;
    synced(&client, PartialAdd, &["a", "b"]).await;
    eprintln!("send {:?}", client.send([lite("other", "x"), lite("a", "bad"), lite("a", "good")]).await.status);
    let next = async || {
        let mut got = take(&client, receive_request(|request| request.batch_size = 1)).await;
        eprintln!("got {:?} {:?}", got.names, got.handles);
        got.handles.remove(0)
    };
    assert_eq!(suspend(&client, &next().await, 1500).await, 20000);
    assert_eq!(forward(&client, "", &next().await).await, 20000);
    assert_eq!(ack(&client, "G", &[&next().await]).await, 20000);
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_nothing_arrives(&client).await;
    client.sent(lite("a", "renewed")).await;
    let mut got = Received::default();
    for _ in 0..3 {
        got = receive(&client, push_request()).await;
        eprintln!("push try {} {:?}", got.code, got.names);
        if got.code == 20000 {
            break;
        }
    }
    if got.code != 20000 {
        let r = broker
            .call(
                Request::new(RequestCode::GET_LITE_GROUP_INFO)
                    .field("group", "G")
                    .field("liteTopic", "a")
                    .field("topK", "1"),
            )
            .await;
        eprintln!("{:?}", r);
        for m in broker.pull("%DLQ%G", 0, 0).await.messages {
            eprintln!("{m:?}");
        }
    }
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    eprintln!("push {:?} {}", got.names, ack(&client, "G", &[&got.handles[0]]).await);
    for m in broker.pull("%DLQ%G", 0, 0).await.messages {
        eprintln!("dlq {m:?}");
    }
    let second = Client::new(&proxy, "second");
    synced(&second, PartialAdd, &["a"]).await;
    eprintln!("{:?}", stream.command().await);
    assert_eq!(second.terminate().await, 20000);
    eprintln!("count {} {}", subscription_count(&broker, "second").await, subscription_count(&broker, "c").await);
    drop(j);
    let _j = jvm(cluster.namesrv_addr(), dir.path()).await;
    until("send", async || code(client.send([lite("b", "b0")]).await.status) == 20000).await;
    eprintln!("after restart {:?}", consume(&client).await);
}
