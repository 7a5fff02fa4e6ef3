"""Schedules three reminders, recalls one, and receives the others when they are due. See docs/developing/delayed.md."""

import math
import time

from rocketmq import ClientConfiguration, Credentials, FilterExpression, Message, Producer, SendReceipt, SimpleConsumer

config = ClientConfiguration("127.0.0.1:8081", Credentials())
producer = Producer(config, ["Reminders"])
consumer = SimpleConsumer(config, "reminding", {"Reminders": FilterExpression()})
producer.startup()
consumer.startup()


def schedule(text: str, delay_seconds: int) -> SendReceipt:
    message = Message()
    message.topic, message.body = "Reminders", text.encode()
    message.delivery_timestamp = math.ceil(time.time()) + delay_seconds
    return producer.send(message)


schedule("after 15 seconds", 15)
schedule("after 5 seconds", 5)
receipt = schedule("after 10 seconds", 10)
producer.recall_message("Reminders", receipt.recall_handle)

count = 0
while count < 2:
    for received in consumer.receive(max_message_num=16, invisible_duration=30):
        print("received:", received.body.decode())
        consumer.ack(received)
        count += 1
consumer.shutdown()
producer.shutdown()
