import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.CountDownLatch;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;

/** The clients find the name server in the environment variable NAMESRV_ADDR. */
public class Filtering {
    public static void main(String[] args) throws Exception {
        var producer = new DefaultMQProducer("shop");
        producer.setMqClientApiTimeout(10_000);
        producer.setSendMsgTimeout(10_000);
        producer.start();
        try {
            producer.send(List.of(payment("card", 20), payment("cash", 500), payment("transfer", 900)));
        } finally {
            producer.shutdown();
        }

        var bank = new DefaultMQPushConsumer("bank");
        bank.subscribe("Payments", "card || transfer");
        var audit = new DefaultMQPushConsumer("audit");
        audit.subscribe("Payments", MessageSelector.bySql("amount > 100 AND TAGS <> 'transfer'"));
        printReceived("bank", bank, 2);
        printReceived("audit", audit, 1);

        for (String name : List.of("screen-1", "screen-2")) {
            var screen = new DefaultMQPushConsumer("screens");
            screen.setMessageModel(MessageModel.BROADCASTING);
            screen.setInstanceName(name);
            screen.subscribe("Payments", "*");
            printReceived(name, screen, 3);
        }
    }

    static Message payment(String method, int amount) {
        var message = new Message("Payments", (method + " " + amount).getBytes(UTF_8));
        message.setTags(method);
        message.putUserProperty("amount", String.valueOf(amount));
        return message;
    }

    /** Runs the consumer until it has received {@code count} messages, and prints their sorted bodies. */
    static void printReceived(String name, DefaultMQPushConsumer consumer, int count) throws Exception {
        var bodies = new ConcurrentSkipListSet<String>();
        var remaining = new CountDownLatch(count);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setAwaitTerminationMillisWhenShutdown(10_000);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (var message : messages) {
                bodies.add(new String(message.getBody(), UTF_8));
                remaining.countDown();
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        remaining.await();
        consumer.shutdown();
        System.out.println(name + ": " + String.join(", ", bodies));
    }
}
