"""Sends the steps of two orders, and consumes each order's steps in sequence. See docs/developing/ordered.md."""

from threading import Semaphore

from rocketmq import (
    ClientConfiguration,
    ConsumeResult,
    Credentials,
    FilterExpression,
    Message,
    MessageListener,
    Producer,
    PushConsumer,
)

config = ClientConfiguration("127.0.0.1:8081", Credentials())

producer = Producer(config, ["OrderSteps"])
producer.startup()
for step in ["created", "paid", "shipped"]:
    for order in ["order-1", "order-2"]:
        message = Message()
        message.topic, message.body = "OrderSteps", step.encode()
        message.message_group = order
        producer.send(message)
producer.shutdown()

history: dict[str, list[str]] = {}
consumed = Semaphore(0)


class Listener(MessageListener):
    def consume(self, message: Message) -> ConsumeResult:
        history.setdefault(message.message_group, []).append(message.body.decode())
        consumed.release()
        return ConsumeResult.SUCCESS


consumer = PushConsumer(config, "tracking", Listener(), {"OrderSteps": FilterExpression()})
consumer.startup()
for _ in range(6):
    consumed.acquire()
for order, steps in sorted(history.items()):
    print(f"{order}: {', '.join(steps)}")
consumer.shutdown()
