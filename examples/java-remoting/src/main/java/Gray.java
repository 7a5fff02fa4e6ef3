import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;

/**
 * One instance of an application during a gray release. See docs/developing/gray-release.md.
 *
 * <p>The arguments are the application's version, its consumer group, and the number of messages after which it exits.
 * The client finds the name server in the environment variable NAMESRV_ADDR.
 */
public class Gray {
    public static void main(String[] args) throws Exception {
        String version = args[0];
        String group = args[1];
        var remaining = new CountDownLatch(Integer.parseInt(args[2]));
        var outcomes = new ConcurrentLinkedQueue<String>();

        String filter = group.endsWith("-gray") ? "gray IS NOT NULL" : "gray IS NULL";
        var consumer = new DefaultMQPushConsumer(group);
        consumer.subscribe("Orders", MessageSelector.bySql(filter));

        consumer.setMqClientApiTimeout(10_000);
        consumer.setAwaitTerminationMillisWhenShutdown(10_000);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            // By default, the listener gets one message at a time.
            var message = messages.get(0);
            String body = new String(message.getBody(), UTF_8);
            int attempt = message.getReconsumeTimes() + 1;
            boolean isProcessed = process(version, body);

            outcomes.add("%s, attempt %d: %s in %s".formatted(body, attempt, isProcessed ? "done" : "failed", version));
            remaining.countDown();
            return isProcessed ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });

        consumer.start();
        remaining.await();
        consumer.shutdown();
        outcomes.stream().sorted().forEach(System.out::println);
    }

    /** Stands in for the application's work. Version v2 has a bug: it cannot process refunds. */
    static boolean process(String version, String body) {
        return !(version.equals("v2") && body.startsWith("refund"));
    }
}
