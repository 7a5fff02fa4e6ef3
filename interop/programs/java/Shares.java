import java.util.ArrayList;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragelyByCircle;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * Java consumers that let the broker share out the queues, and whose offsets are set through them and on the broker.
 * Usage: Shares NAMESRV BROKER
 */
public class Shares {
    private static final int QUEUES = 6;
    private static final int MESSAGES = 60;

    public static void main(String[] args) throws Exception {
        String namesrv = args[0], broker = args[1];
        String topic = "Shares" + System.nanoTime(), group = "sharing" + System.nanoTime();
        DefaultMQAdminExt admin = Cases.admin(namesrv);
        Cases.create(admin, broker, topic, QUEUES, group);
        DefaultMQProducer producer = Cases.producer(namesrv, "sharers");

        Set<String> seen = ConcurrentHashMap.newKeySet();
        DefaultMQPushConsumer one = consumer(namesrv, topic, group, "one", seen);
        DefaultMQPushConsumer two = consumer(namesrv, topic, group, "two", seen);
        Cases.check("share", () -> Cases.queues(one, topic).size() == QUEUES / 2 && Cases.queues(two, topic).size() == QUEUES / 2
            && both(one, two, topic).size() == QUEUES);
        send(producer, topic, 0);
        Cases.check("consume", () -> seen.size() == MESSAGES);
        Cases.check("committed", () -> Cases.isCommitted(admin, topic, group));
        two.shutdown();
        Cases.check("takeover", () -> Cases.queues(one, topic).size() == QUEUES);
        send(producer, topic, MESSAGES);
        Cases.check("goon", () -> seen.size() == 2 * MESSAGES);

        String client = one.getDefaultMQPushConsumerImpl().getmQClientFactory().getClientId();
        Cases.check("status", () -> holds(admin, topic, group, client, 2 * MESSAGES));
        set(admin, broker, "useServerSideResetOffset", "false");
        seen.clear();
        admin.resetOffsetByTimestamp(topic, group, 0, true);
        Cases.check("reset-by-clients", () -> seen.size() == 2 * MESSAGES);
        Cases.check("status-again", () -> holds(admin, topic, group, client, 2 * MESSAGES));
        set(admin, broker, "useServerSideResetOffset", "true");
        seen.clear();
        admin.resetOffsetByTimestamp(topic, group, 0, true);
        Cases.check("reset-by-broker", () -> seen.size() == 2 * MESSAGES);
        one.shutdown();
        producer.shutdown();
        admin.shutdown();
        Cases.exit();
    }

    private static DefaultMQPushConsumer consumer(String namesrv, String topic, String group, String name,
        Set<String> seen) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(namesrv);
        consumer.setInstanceName(name);
        consumer.setClientRebalance(false);
        consumer.setAllocateMessageQueueStrategy(new AllocateMessageQueueAveragelyByCircle());
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> seen.add(new String(message.getBody())));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return consumer;
    }

    private static Collection<MessageQueue> both(DefaultMQPushConsumer one, DefaultMQPushConsumer two, String topic) {
        Set<MessageQueue> both = Cases.queues(one, topic);
        both.addAll(Cases.queues(two, topic));
        return both;
    }

    private static void send(DefaultMQProducer producer, String topic, int from) throws Exception {
        List<MessageQueue> queues = new ArrayList<>(producer.fetchPublishMessageQueues(topic));
        for (int number = from; number < from + MESSAGES; number++) {
            producer.send(new Message(topic, ("message " + number).getBytes()), queues.get(number % queues.size()));
        }
    }

    /** Whether the client says that it has consumed so many messages. */
    private static boolean holds(DefaultMQAdminExt admin, String topic, String group, String client, int messages)
        throws Exception {
        Map<MessageQueue, Long> offsets = admin.getConsumeStatus(topic, group, client).get(client);
        return offsets != null && offsets.values().stream().mapToLong(Long::longValue).sum() == messages;
    }

    private static void set(DefaultMQAdminExt admin, String broker, String key, String value) throws Exception {
        Properties properties = new Properties();
        properties.put(key, value);
        admin.updateBrokerConfig(broker, properties);
    }
}
