"""Fails a message until it becomes a dead letter, and receives that. See docs/developing/retries.md."""

from rocketmq import (
    ClientConfiguration,
    ConsumeResult,
    Credentials,
    FilterExpression,
    Message,
    MessageListener,
    Producer,
    PushConsumer,
    SimpleConsumer,
)

config = ClientConfiguration("127.0.0.1:8081", Credentials())

producer = Producer(config, ["Emails"])
producer.startup()
message = Message()
message.topic, message.body = "Emails", b"welcome"
producer.send(message)
producer.shutdown()


class Listener(MessageListener):
    def consume(self, message: Message) -> ConsumeResult:
        print(f"attempt {message.delivery_attempt} failed")
        return ConsumeResult.FAILURE


mailer = PushConsumer(config, "mailer", Listener(), {"Emails": FilterExpression()})
support = SimpleConsumer(config, "support", {"%DLQ%mailer": FilterExpression()})
mailer.startup()
support.startup()

count = 0
while count < 1:
    for received in support.receive(max_message_num=16, invisible_duration=30):
        print("dead letter:", received.body.decode())
        support.ack(received)
        count += 1
support.shutdown()
mailer.shutdown()
