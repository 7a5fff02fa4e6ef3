import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.Map;
import java.util.Random;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * Gives the console something to show, until it is stopped: 250 orders with traces, of which billing fails on three; a group
 * that is offline; and traffic on other topics. Usage: Shop NAMESRV BROKER MESSAGES_PER_SECOND
 */
public class Shop {
    private static final int QUEUES = 4;
    private static final List<String> BUSY = List.of("page-views", "stock-changes", "payments", "notifications");

    public static void main(String[] args) throws Exception {
        String namesrv = args[0], broker = args[1];
        DefaultMQAdminExt admin = Cases.admin(namesrv);
        Map<String, String> types = Map.of("orders", "NORMAL", "page-views", "NORMAL", "stock-changes", "FIFO",
            "payments", "TRANSACTION", "notifications", "DELAY", "%RETRY%billing", "NORMAL");
        for (String name : types.keySet()) {
            TopicConfig topic = name.startsWith("%") ? new TopicConfig(name, 1, 1) : new TopicConfig(name, QUEUES, QUEUES);
            topic.setAttributes(Map.of("+message.type", types.get(name)));
            admin.createAndUpdateTopicConfig(broker, topic);
        }
        SubscriptionGroupConfig offline = new SubscriptionGroupConfig();
        offline.setGroupName("reporting");
        admin.createAndUpdateSubscriptionGroupConfig(broker, offline);

        DefaultMQProducer checkout = started(new DefaultMQProducer("checkout", true, null), namesrv);
        for (int n = 0; n < 250; n++) {
            String body = "{\"id\":%d,\"amount\":%d,\"customer\":{\"city\":\"%s\"},\"card\":\"%s\"}"
                .formatted(9_007_199_254_740_993L + n, n, n % 2 == 0 ? "杭州" : "Lisbon", n % 100 == 7 ? "expired" : "valid");
            Message order = new Message("orders", n % 2 == 0 ? "paid" : "created", "order-" + n, body.getBytes(UTF_8));
            order.putUserProperty("channel", "web");
            checkout.send(order, new MessageQueue("orders", "broker-a", n % QUEUES));
        }
        for (int queue = 0; queue < QUEUES; queue++) {
            admin.updateConsumeOffset(broker, "reporting", new MessageQueue("orders", "broker-a", queue), 15L * queue);
        }
        consume(new DefaultMQPushConsumer("billing", true, null), namesrv, List.of("orders"));
        consume(new DefaultMQPushConsumer("analytics"), namesrv, BUSY);
        consume(new DefaultMQPushConsumer("warehouse"), namesrv, BUSY.subList(1, 3));
        trade(started(new DefaultMQProducer("storefront"), namesrv), Integer.parseInt(args[2]));
    }

    private static DefaultMQProducer started(DefaultMQProducer producer, String namesrv) throws Exception {
        producer.setNamesrvAddr(namesrv);
        producer.setMqClientApiTimeout(30_000);
        producer.setSendMsgTimeout(60_000);
        producer.setHeartbeatBrokerInterval(2000);
        producer.start();
        return producer;
    }

    private static void consume(DefaultMQPushConsumer consumer, String namesrv, List<String> topics) throws Exception {
        consumer.setNamesrvAddr(namesrv);
        consumer.setMqClientApiTimeout(30_000);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setMaxReconsumeTimes(1);
        for (String topic : topics) {
            consumer.subscribe(topic, "*");
        }
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            context.setDelayLevelWhenNextConsume(1);
            boolean fails = new String(messages.get(0).getBody(), UTF_8).contains("expired");
            return fails ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    private static void trade(DefaultMQProducer producer, int rate) throws Exception {
        Random random = new Random(1);
        for (int second = 0; ; second++) {
            for (int n = 0; n < rate * (1 + 0.4 * Math.sin(second / 25.0)); n++) {
                String topic = BUSY.get(Math.min(random.nextInt(BUSY.size()), random.nextInt(BUSY.size())));
                producer.send(new Message(topic, ("{\"item\":" + random.nextInt(1000) + "}").getBytes(UTF_8)));
            }
            Thread.sleep(1000);
        }
    }
}
