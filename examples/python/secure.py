import os

from rocketmq import ClientConfiguration, Credentials, FilterExpression, SimpleConsumer

config = ClientConfiguration("127.0.0.1:8081", Credentials("shop", os.environ["APP_PASSWORD"]))
consumer = SimpleConsumer(config, "billing", {"Orders": FilterExpression()}, tls_enable=True)
consumer.startup()
for received in consumer.receive(max_message_num=16, invisible_duration=30):
    print("received:", received.body.decode())
    consumer.ack(received)
consumer.shutdown()
