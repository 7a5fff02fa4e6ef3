//! Sends the lines of standard input to a topic that stores each batch as one record.
//!
//! Create the topic first: `mqadmin updateTopic -c DefaultCluster -t BatchQueueTest -a +queue.type=BatchCQ`.

use std::time::Duration;

use raptormq_client::{Client, Message};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let input = std::io::read_to_string(std::io::stdin())?;
    let namesrv = std::env::var("NAMESRV_ADDR").unwrap_or_else(|_| "127.0.0.1:9876".to_owned());
    let client = Client::connect(namesrv).await?;
    let builder = client.producer("batch_queue_producers").timeout(Duration::from_secs(30));
    let producer = builder.auto_batch(4096, Duration::from_millis(100)).inner_batches().start().await?;
    let mut acks = Vec::new();
    for line in input.lines() {
        let message = Message::new("BatchQueueTest", line.to_owned()).tag("TagX").key("KeyX").property("color", "blue");
        acks.push(producer.enqueue(message).await?);
    }
    for ack in acks {
        // The messages of a batch have the same offset id.
        println!("{}", ack.await?.offset_message_id);
    }
    producer.shutdown().await;
    client.shutdown().await;
    Ok(())
}
