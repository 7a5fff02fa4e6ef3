//! `raptormq send` with ordering keys, rate limits and a missing slave.

use raptormq_testkit::process::Exit;
use raptormq_testkit::until_blocking;

use crate::common::{run, standalone_with};

/// Starts a broker with this configuration, and gives the test a function that runs a command line against the broker.
fn with_broker(config: &str, test: impl FnOnce(&dyn Fn(&str) -> Exit)) {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("broker.conf"), config).unwrap();
    let (_server, namesrv) = standalone_with(home.path(), &["-c", "broker.conf"]);

    test(&|line| {
        let words: Vec<&str> = line.split(' ').chain(["-n", namesrv.as_str()]).collect();
        run(home.path(), &words)
    });
}

#[test]
fn the_hash_of_an_ordering_key_can_be_chosen_and_a_doubtful_default_is_reported() {
    with_broker("", |tool| {
        for (topic, kind) in [("Fifo", "FIFO"), ("Plain", "NORMAL")] {
            tool(&format!("admin updateTopic -c DefaultCluster -t {topic} -r 8 -w 8 -a +message.type={kind}"));
            until_blocking("the route", || tool(&format!("admin topicRoute -t {topic}")).status == Some(0));
        }

        // Among 8 queues, Java's remoting client puts the key "a" into queue 1, and RocketMQ's proxy into queue 0.
        for (line, queue_id, warns) in [
            ("send Fifo x -o a", 1, true),
            ("send Fifo x -o a --hash remoting", 1, false),
            ("send Fifo x -o a --hash grpc", 0, false),
            ("send Plain x -o a", 1, false),
        ] {
            let sent = tool(line);
            assert!(sent.stdout.contains(&format!("queueId={queue_id}]")), "{line}: {sent:?}");
            assert_eq!(sent.stderr.contains("--hash"), warns, "{line}: {sent:?}");
        }
        assert!(tool("send Fifo x --hash grpc").stderr.contains("--ordering-key"));
    });
}

#[test]
fn sends_slow_down_to_a_rate_limit() {
    with_broker("topicRateLimits=T:sendMessages=100\nrateLimitBurstMillis=100\n", |tool| {
        for line in ["send T x -c 150", "send T x -c 150 -o key"] {
            let sent = tool(line);
            assert_eq!((sent.status, sent.stdout.lines().count()), (Some(0), 150), "{}", sent.stderr);
        }
    });
}

#[test]
fn ordered_messages_keep_their_order_with_and_without_a_rate_limit() {
    with_broker("topicRateLimits=Limited:sendMessages=100\nrateLimitBurstMillis=100\n", |tool| {
        for topic in ["Limited", "Unlimited"] {
            let sent = tool(&format!("send {topic} x -o key -c 100"));
            assert_eq!((sent.status, sent.stdout.lines().count()), (Some(0), 100), "{}", sent.stderr);
            for (offset, line) in sent.stdout.lines().enumerate() {
                assert!(line.contains(&format!("queueOffset={offset}")), "{line}");
            }
        }
    });
}

#[test]
fn a_message_that_no_slave_has_is_a_failure_in_every_command() {
    with_broker("brokerRole=SYNC_MASTER\n", |tool| {
        let sent = tool("send T x -c 3 --quiet");
        assert_eq!((sent.status, sent.stdout.as_str()), (Some(1), ""), "{sent:?}");
        assert!(sent.stderr.contains("SLAVE_NOT_AVAILABLE") && sent.stderr.contains("3 of 3"), "{sent:?}");

        let lines = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&lines, r#"{"body":"x"}"#).unwrap();
        for line in [
            &format!("send T --format json --lines {}", lines.path().display()),
            "admin sendMessage -t T -p x",
            "admin checkMsgSendRT -t T -a 2",
            "admin sendMsgStatus -b broker-a -c 2",
            "quickstart producer",
            "tools batch.SimpleBatchProducer",
            "tools simple.AsyncProducer",
            "tools operation.Producer -g g -t T -a a -k k -c 1",
            "tools benchmark.Producer -t T -q 2",
            "bench -t T -p 1 --messages 2",
        ] {
            let sent = tool(line);
            let names_status = sent.stderr.contains("SLAVE_NOT_AVAILABLE") || sent.stderr.contains("SEND_OK");
            assert!(sent.status == Some(1) && names_status, "{line}: {:?} {}", sent.status, sent.stderr);
        }
    });
}

#[test]
fn input_without_an_end_is_rejected_with_its_place_and_the_limit() {
    with_broker("", |tool| {
        for (line, error) in [
            ("send T --file /dev/zero", "/dev/zero: the file is larger than 67108864 bytes"),
            ("send T --lines /dev/zero", "/dev/zero line 1: the line is longer than 67108864 bytes"),
            ("send T --format json --lines /dev/zero", "/dev/zero line 1: the line is longer than 167772160 bytes"),
            ("definitions apply /dev/zero", "exceeds 8 MiB"),
            ("tools benchmark.Consumer -f TAG -e /dev/zero", "/dev/zero: the file is larger than 16777216 bytes"),
            ("tools benchmark.Producer -s 99999999999", "-s 99999999999: must be at most 67108864"),
        ] {
            let ended = tool(line);
            assert!(ended.status == Some(1) && ended.stderr.contains(error), "{line}: {ended:?}");
        }
    });
}
