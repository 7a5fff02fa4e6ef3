"""Commits one payment, rolls one back, and leaves one to the broker's check. See docs/developing/transactions.md."""

from rocketmq import (
    ClientConfiguration,
    Credentials,
    FilterExpression,
    Message,
    Producer,
    SimpleConsumer,
    Transaction,
    TransactionChecker,
    TransactionResolution,
)

# Stands in for the application's database.
database: set[str] = set()


class Checker(TransactionChecker):
    def check(self, message: Message) -> TransactionResolution:
        is_saved = database.issuperset(message.keys)
        return TransactionResolution.COMMIT if is_saved else TransactionResolution.ROLLBACK


config = ClientConfiguration("127.0.0.1:8081", Credentials())
producer = Producer(config, ["Payments"], checker=Checker())
consumer = SimpleConsumer(config, "shipping", {"Payments": FilterExpression()})
producer.startup()
consumer.startup()


def prepare(payment: str) -> Transaction:
    """Begins a transaction and sends its half message."""
    message = Message()
    message.topic, message.keys, message.body = "Payments", payment, payment.encode()
    transaction = producer.begin_transaction()
    producer.send(message, transaction)
    return transaction


transaction = prepare("payment-1")
database.add("payment-1")
transaction.commit()

# The local transaction fails.
prepare("payment-2").rollback()

# It succeeds, but the commit is never sent, as after a crash.
prepare("payment-3")
database.add("payment-3")

count = 0
while count < 2:
    for received in consumer.receive(max_message_num=16, invisible_duration=30):
        print("received:", received.body.decode())
        consumer.ack(received)
        count += 1
consumer.shutdown()
producer.shutdown()
