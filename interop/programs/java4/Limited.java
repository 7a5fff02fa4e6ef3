import java.nio.charset.StandardCharsets;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Sends and consumes under rate limits. Usage: Limited NAMESRV TOPIC COUNT
 *
 * <p>The topics TOPICFull and TOPICRetried must be over their send limits. The groups are TOPICPush and TOPICPull.
 */
public class Limited {
    private static final int FLOW_CONTROL = 215;
    private static final int TIMEOUT_MS = 30_000;

    public static void main(String[] args) {
        try {
            send(args[0], args[1], Integer.parseInt(args[2]));
            receive(args[0], args[1], Integer.parseInt(args[2]));
            Runtime.getRuntime().halt(0);
        } catch (Exception e) {
            e.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private static void send(String namesrv, String topic, int count) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(topic);
        producer.setNamesrvAddr(namesrv);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.setMqClientApiTimeout(TIMEOUT_MS);
        // If the first query for a route fails on a busy machine, the producer assumes this many queues.
        producer.setDefaultTopicQueueNums(1);
        producer.start();
        System.out.println("by default: " + isStored(producer, topic + "Full", 0));
        producer.addRetryResponseCode(FLOW_CONTROL);
        System.out.println("with retries: " + isStored(producer, topic + "Retried", 0));
        for (int number = 0; number < count; ) {
            number += isStored(producer, topic, number) ? 1 : 0;
        }
    }

    private static boolean isStored(DefaultMQProducer producer, String topic, int number) throws Exception {
        try {
            producer.send(new Message(topic, ("message " + number).getBytes(StandardCharsets.UTF_8)));
            return true;
        } catch (MQBrokerException | MQClientException e) {
            Throwable cause = e instanceof MQClientException ? e.getCause() : e;
            if (cause instanceof MQBrokerException && ((MQBrokerException) cause).getResponseCode() == FLOW_CONTROL) {
                return false;
            }
            throw e;
        }
    }

    private static void receive(String namesrv, String topic, int count) throws Exception {
        Set<String> pushed = ConcurrentHashMap.newKeySet(), pulled = ConcurrentHashMap.newKeySet();
        DefaultMQPushConsumer push = new DefaultMQPushConsumer(topic + "Push");
        push.setNamesrvAddr(namesrv);
        push.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        push.subscribe(topic, "*");
        push.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> pushed.add(body(message)));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        push.start();

        DefaultLitePullConsumer pull = new DefaultLitePullConsumer(topic + "Pull");
        pull.setNamesrvAddr(namesrv);
        pull.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        pull.start();
        pull.assign(pull.fetchMessageQueues(topic));
        while (pushed.size() < count || pulled.size() < count) {
            pull.poll(100).forEach(message -> pulled.add(body(message)));
        }
    }

    private static String body(MessageExt message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }
}
