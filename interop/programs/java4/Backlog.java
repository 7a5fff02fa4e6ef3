import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Reads a topic from its start with a push, a lite pull and an orderly consumer, and exits when each has all messages.
 *
 * <p>Usage: Backlog NAMESRV TOPIC COUNT GROUP_PREFIX HAS_MASTER. Without a master there is no orderly consumer, because
 * the client locks queues only at a master.
 */
public class Backlog {
    public static void main(String[] args) {
        try {
            receive(args[0], args[1], Integer.parseInt(args[2]), args[3], Boolean.parseBoolean(args[4]));
            Runtime.getRuntime().halt(0);
        } catch (Exception e) {
            e.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private static void receive(String namesrv, String topic, int count, String prefix, boolean hasMaster) throws Exception {
        Set<String> pushed = ConcurrentHashMap.newKeySet();
        DefaultMQPushConsumer push = pushConsumer(namesrv, topic, prefix + "-push");
        push.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            addBodies(pushed, messages);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        push.start();

        Set<String> ordered = ConcurrentHashMap.newKeySet();
        if (hasMaster) {
            DefaultMQPushConsumer orderly = pushConsumer(namesrv, topic, prefix + "-orderly");
            orderly.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                addBodies(ordered, messages);
                return ConsumeOrderlyStatus.SUCCESS;
            });
            orderly.start();
        }

        Set<String> pulled = ConcurrentHashMap.newKeySet();
        DefaultLitePullConsumer pull = new DefaultLitePullConsumer(prefix + "-pull");
        pull.setNamesrvAddr(namesrv);
        pull.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        pull.start();
        pull.assign(pull.fetchMessageQueues(topic));

        while (pushed.size() < count || pulled.size() < count || (hasMaster && ordered.size() < count)) {
            addBodies(pulled, pull.poll(500));
            System.out.printf("push %d, lite pull %d, orderly %d%n", pushed.size(), pulled.size(), ordered.size());
        }
    }

    private static DefaultMQPushConsumer pushConsumer(String namesrv, String topic, String group) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(namesrv);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        return consumer;
    }

    private static void addBodies(Set<String> bodies, List<MessageExt> messages) {
        for (MessageExt message : messages) {
            bodies.add(new String(message.getBody(), StandardCharsets.UTF_8));
        }
    }
}
