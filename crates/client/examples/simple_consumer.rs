//! Receives messages and acknowledges each one. A message that fails is delivered again a second later.

use std::time::Duration;

use raptormq_client::{Client, ConsumeFrom, Message, Result};

const TOPIC: &str = "SimpleConsumer";
const MESSAGES: usize = 5;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let namesrv = std::env::var("NAMESRV_ADDR").unwrap_or_else(|_| "127.0.0.1:9876".to_owned());
    let client = Client::connect(namesrv).await?;
    let producer = client.producer("simple_producers").start().await?;
    for number in 0..MESSAGES {
        producer.send(Message::new(TOPIC, format!("job {number}"))).await?;
    }

    let consumer = client.simple_consumer("workers").subscribe(TOPIC, "*").from(ConsumeFrom::First).start().await?;
    let mut done = 0;
    while done < MESSAGES {
        for delivery in consumer.receive(16, Duration::from_secs(20)).await? {
            let job = String::from_utf8_lossy(delivery.body());
            if job == "job 2" && delivery.attempt() == 1 {
                println!("{job} failed");
                delivery.change_invisible_time(Duration::from_secs(1)).await?;
            } else {
                println!("{job} done at attempt {}", delivery.attempt());
                delivery.ack().await?;
                done += 1;
            }
        }
    }

    consumer.shutdown().await;
    producer.shutdown().await;
    client.shutdown().await;
    Ok(())
}
