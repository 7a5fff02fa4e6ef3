import java.util.function.Consumer;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Sends and consumes messages of each kind until it is killed, while masters change. Prints "sent KIND NUMBER" for what is
 * acknowledged and "got KIND NUMBER" for what is consumed. Usage: Switches NAMESRV TOPIC ORDERED_TOPIC
 */
public class Switches implements TransactionListener {
    private static final String[] KINDS = {"plain", "delayed", "retried", "ordered", "committed", "checked", "rolledback"};

    public static void main(String[] args) throws Exception {
        consume(args[0], args[1], args[2]);
        TransactionMQProducer producer = at(args[0], new TransactionMQProducer("p_" + args[1]));
        producer.setTransactionListener(new Switches());
        producer.start();
        for (int number = 0; ; number++) {
            for (String kind : KINDS) {
                String body = kind + " " + number;
                do {
                    Thread.sleep(150);
                } while (!send(producer, kind, new Message(args[kind.equals("ordered") ? 2 : 1], body.getBytes())));
                System.out.println("sent " + body);
            }
        }
    }

    private static boolean send(TransactionMQProducer producer, String kind, Message message) {
        if (kind.equals("delayed")) {
            message.setDelayTimeLevel(2);
        }
        try {
            SendResult result = switch (kind) {
                case "committed", "checked", "rolledback" -> producer.sendMessageInTransaction(message, null);
                default -> producer.send(message);
            };
            return result.getSendStatus() == SendStatus.SEND_OK;
        } catch (Exception noMaster) {
            return false;
        }
    }

    private static void consume(String namesrv, String topic, String orderedTopic) throws Exception {
        MessageListenerConcurrently concurrent = (messages, context) -> {
            MessageExt message = messages.get(0);
            if (body(message).startsWith("retried") && message.getReconsumeTimes() == 0) {
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
            System.out.println("got " + body(message));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        };
        start(namesrv, topic, consumer -> consumer.registerMessageListener(concurrent));
        MessageListenerOrderly ordered = (messages, context) -> {
            System.out.println("got " + body(messages.get(0)));
            return ConsumeOrderlyStatus.SUCCESS;
        };
        start(namesrv, orderedTopic, consumer -> consumer.registerMessageListener(ordered));
    }

    /** On a busy machine, a new JVM may spend the whole timeout of its first request on loading classes. */
    private static void start(String namesrv, String topic, Consumer<DefaultMQPushConsumer> listen) throws Exception {
        for (int attempt = 1; ; attempt++) {
            DefaultMQPushConsumer consumer = at(namesrv, new DefaultMQPushConsumer("g_" + topic));
            consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
            consumer.subscribe(topic, "*");
            listen.accept(consumer);
            try {
                consumer.start();
                return;
            } catch (IllegalStateException | MQClientException failure) {
                consumer.shutdown();
                if (attempt == 3) {
                    throw failure;
                }
            }
        }
    }

    /** With the interval that docs/operating/failover.md recommends; the other clients have their 30 s. */
    private static <T extends ClientConfig> T at(String namesrv, T client) {
        client.setNamesrvAddr(namesrv);
        client.setPollNameServerInterval(1000);
        return client;
    }

    private static String body(Message message) {
        return new String(message.getBody());
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        return body(message).startsWith("checked") ? LocalTransactionState.UNKNOW : outcome(message);
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return outcome(message);
    }

    private static LocalTransactionState outcome(Message message) {
        boolean isRolledBack = body(message).startsWith("rolledback");
        return isRolledBack ? LocalTransactionState.ROLLBACK_MESSAGE : LocalTransactionState.COMMIT_MESSAGE;
    }
}
