import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragelyByCircle;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * Messages through all masters of a cluster, whose topics are on each of them before anything is sent: a route that grows
 * meanwhile would send a shard to another queue, and consumers hear of it only after 30 s.
 * Usage: Masters NAMESRV BROKER...
 */
public class Masters {
    private static final int QUEUES = 4;
    private static final int DELAYED = 32, LEVEL = 2;
    private static final long DELAY_MS = 5_000, LATE_MS = 60_000;
    private static final int SHARDS = 16, NUMBERS = 25;

    public static void main(String[] args) throws Exception {
        List<String> brokers = List.of(args).subList(1, args.length);
        DefaultMQAdminExt admin = Cases.admin(args[0]);
        delays(args[0], brokers.size(), create(admin, brokers, "Delays"));
        orders(args[0], brokers.size(), create(admin, brokers, "Orders"));
        admin.shutdown();
        Cases.exit();
    }

    /** A topic, and a group of the same name, on each broker. */
    private static String create(DefaultMQAdminExt admin, List<String> brokers, String name) throws Exception {
        String topic = name + System.nanoTime();
        for (String broker : brokers) {
            Cases.create(admin, broker, topic, QUEUES, topic);
        }
        Cases.check(name + "-route", () -> admin.examineTopicRouteInfo(topic).getQueueDatas().size() == brokers.size());
        return topic;
    }

    private static DefaultMQPushConsumer consumer(String namesrv, String topic, String name) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(topic);
        consumer.setNamesrvAddr(namesrv);
        consumer.setInstanceName(name);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        // Each consumer gets queues of each broker.
        consumer.setAllocateMessageQueueStrategy(new AllocateMessageQueueAveragelyByCircle());
        consumer.subscribe(topic, "*");
        return consumer;
    }

    /** Delayed messages: the broker that has one puts it into its queue once, when it is due. */
    private static void delays(String namesrv, int brokers, String topic) throws Exception {
        Map<String, Long> came = new ConcurrentHashMap<>();
        Set<String> places = ConcurrentHashMap.newKeySet();
        DefaultMQPushConsumer consumer = consumer(namesrv, topic, "delays");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> {
                came.put(message.getKeys(), message.getStoreTimestamp() - message.getBornTimestamp());
                places.add(message.getBrokerName() + " " + message.getQueueId() + " " + message.getQueueOffset());
            });
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        DefaultMQProducer producer = Cases.producer(namesrv, "delays");
        Set<String> used = new HashSet<>();
        for (int number = 0; number < DELAYED; number++) {
            Message message = new Message(topic, "", "key" + number, ("body " + number).getBytes());
            message.setDelayTimeLevel(LEVEL);
            used.add(producer.send(message).getMessageQueue().getBrokerName());
        }
        Cases.check("Delays-brokers", () -> used.size() == brokers);
        Cases.check("Delays-once", () -> came.size() == DELAYED && places.size() == DELAYED);
        if (!Cases.check("Delays-in-time", () -> came.values().stream()
            .allMatch(after -> after >= DELAY_MS && after < DELAY_MS + LATE_MS))) {
            System.out.println("  " + came);
        }
        producer.shutdown();
        consumer.shutdown();
    }

    /** Ordered messages: two consumers share the queues of all brokers, and each shard comes whole and in order. */
    private static void orders(String namesrv, int brokers, String topic) throws Exception {
        Map<String, List<Integer>> came = new ConcurrentHashMap<>();
        Map<String, Set<String>> takers = new ConcurrentHashMap<>();
        List<DefaultMQPushConsumer> consumers = new ArrayList<>();
        for (String name : List.of("one", "two")) {
            DefaultMQPushConsumer consumer = consumer(namesrv, topic, name);
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                messages.forEach(message -> {
                    came.computeIfAbsent(message.getKeys(), shard -> new CopyOnWriteArrayList<>())
                        .add(Integer.parseInt(new String(message.getBody())));
                    takers.computeIfAbsent(name, taker -> ConcurrentHashMap.newKeySet()).add(message.getBrokerName());
                });
                return ConsumeOrderlyStatus.SUCCESS;
            });
            consumer.start();
            consumers.add(consumer);
        }
        // An ordered consumer has a queue when its broker has locked it for this one.
        Cases.check("Orders-shared", () -> consumers.stream()
            .allMatch(consumer -> Cases.queues(consumer, topic).size() == QUEUES * brokers / consumers.size()));
        DefaultMQProducer producer = Cases.producer(namesrv, "orders");
        Set<MessageQueue> used = new HashSet<>();
        for (int number = 0; number < NUMBERS; number++) {
            for (int shard = 0; shard < SHARDS; shard++) {
                used.add(send(producer, new Message(topic, "", "shard" + shard, String.valueOf(number).getBytes()), shard));
            }
        }
        Cases.check("Orders-queues", () -> used.size() == QUEUES * brokers);
        List<Integer> whole = IntStream.range(0, NUMBERS).boxed().toList();
        if (!Cases.check("Orders-in-order", () -> came.size() == SHARDS && came.values().stream()
            .allMatch(numbers -> numbers.stream().distinct().toList().equals(whole)))) {
            System.out.println("  " + came);
        }
        Cases.check("Orders-takers", () -> takers.size() == consumers.size()
            && takers.values().stream().allMatch(from -> from.size() == brokers));
        producer.shutdown();
        consumers.forEach(DefaultMQPushConsumer::shutdown);
    }

    /** Sends to the queue of a shard. The client does not send again by itself what a busy broker refuses. */
    private static MessageQueue send(DefaultMQProducer producer, Message message, int shard) throws Exception {
        for (long end = System.currentTimeMillis() + Cases.PATIENCE_MS; ; Thread.sleep(1000)) {
            try {
                return producer.send(message, (queues, one, chosen) -> queues.get((Integer) chosen % queues.size()), shard)
                    .getMessageQueue();
            } catch (MQBrokerException refused) {
                if (System.currentTimeMillis() > end) {
                    throw refused;
                }
            }
        }
    }
}
