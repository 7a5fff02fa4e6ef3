import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/**
 * Sends numbered messages to each queue of a static topic and consumes them in order, until a file exists. Then reads all queues
 * again from their start, and checks the committed offsets. Prints ROUND whenever every queue has advanced.
 *
 * <p>Usage: StaticTopic TOPIC GROUP STOP_FILE
 */
@SuppressWarnings("deprecation")
public class StaticTopic {
    private static final int NOT_LEADER_FOR_QUEUE = 501;
    private static final int ROUND_MESSAGES = 10;
    private static final int TIMEOUT_MS = 60_000;

    public static void main(String[] args) {
        try {
            run(args[0], args[1], Path.of(args[2]));
            System.exit(0);
        } catch (Exception error) {
            fail(error);
        }
    }

    private static void run(String topic, String group, Path stop) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(group);
        producer.setPollNameServerInterval(100);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.start();
        List<MessageQueue> queues = producer.fetchPublishMessageQueues(topic);
        AtomicIntegerArray sent = new AtomicIntegerArray(queues.size());
        AtomicIntegerArray consumed = new AtomicIntegerArray(queues.size());
        List<Thread> senders = queues.stream().map(queue -> new Thread(() -> send(producer, queue, sent, stop))).toList();
        senders.forEach(Thread::start);

        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setPollNameServerInterval(100);
        consumer.setPullTimeDelayMillsWhenException(100);
        consumer.setPersistConsumerOffsetInterval(200);
        consumer.setAwaitTerminationMillisWhenShutdown(TIMEOUT_MS);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            int id = context.getMessageQueue().getQueueId();
            messages.forEach(message -> expect(message, id, consumed.getAndIncrement(id)));
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();

        while (!Files.exists(stop)) {
            int[] goals = IntStream.range(0, queues.size()).map(id -> sent.get(id) + ROUND_MESSAGES).toArray();
            while (!Files.exists(stop) && IntStream.range(0, goals.length).anyMatch(id -> consumed.get(id) < goals[id])) {
                Thread.sleep(10);
            }
            System.out.println("ROUND " + consumed);
        }
        for (Thread sender : senders) {
            sender.join();
        }
        while (!consumed.toString().equals(sent.toString())) {
            Thread.sleep(10);
        }
        System.out.println("PASS consumed-in-order " + sent);

        DefaultMQPullConsumer reader = new DefaultMQPullConsumer(group);
        reader.setInstanceName("reader");
        reader.setConsumerPullTimeoutMillis(TIMEOUT_MS);
        consumer.shutdown();
        reader.start();
        for (MessageQueue queue : queues) {
            long end = readAll(reader, queue, sent.get(queue.getQueueId()));
            // Commits are one-way requests.
            while (reader.fetchConsumeOffset(queue, true) != end) {
                Thread.sleep(50);
            }
            System.out.println("PASS history-and-offset-" + queue.getQueueId());
        }
    }

    private static void send(DefaultMQProducer producer, MessageQueue queue, AtomicIntegerArray sent, Path stop) {
        int id = queue.getQueueId();
        try {
            while (!Files.exists(stop)) {
                try {
                    producer.send(new Message(queue.getTopic(), (id + " " + sent.get(id)).getBytes()), queue);
                    sent.incrementAndGet(id);
                } catch (MQBrokerException error) {
                    if (error.getResponseCode() != NOT_LEADER_FOR_QUEUE) {
                        throw error;
                    }
                } catch (MQClientException error) {
                    // The route has no leader for this queue at the moment.
                    if (!error.getMessage().contains("not exist")) {
                        throw error;
                    }
                }
                Thread.sleep(15);
            }
        } catch (Exception error) {
            fail(error);
        }
    }

    /** Returns the offset after the last message. */
    private static long readAll(DefaultMQPullConsumer reader, MessageQueue queue, int count) throws Exception {
        long offset = reader.minOffset(queue);
        long end = 0;
        int number = 0;
        while (true) {
            PullResult result = reader.pull(queue, "*", offset, 32);
            if (result.getPullStatus() == PullStatus.NO_NEW_MSG) {
                break;
            }
            for (MessageExt message : result.getPullStatus() == PullStatus.FOUND ? result.getMsgFoundList() : List.<MessageExt>of()) {
                expect(message, queue.getQueueId(), number++);
                require(message.getQueueOffset() >= end, "the offset goes back to " + message.getQueueOffset() + " in " + queue);
                end = message.getQueueOffset() + 1;
            }
            offset = result.getNextBeginOffset();
        }
        require(number == count, queue + " has " + number + " messages instead of " + count);
        require(reader.maxOffset(queue) == end, queue + " does not end at " + end);
        return end;
    }

    private static void expect(MessageExt message, int id, int number) {
        String body = new String(message.getBody());
        require(body.equals(id + " " + number), "expected message " + number + " of queue " + id + ", but got " + body);
    }

    private static void require(boolean condition, String problem) {
        if (!condition) {
            fail(problem);
        }
    }

    private static void fail(Object reason) {
        System.out.println("FAIL static-topic " + reason);
        Runtime.getRuntime().halt(1);
    }
}
