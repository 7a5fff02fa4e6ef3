package kit;

import static kit.GrpcKit.check;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;

import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/** Sends, receives and acknowledges while KIT_RESTART_PROXY restarts each proxy in turn. No call is retried, and none may fail. */
final class RollingRestart {
    private static final int SEND_INTERVAL_MS = 50;

    private RollingRestart() {
    }

    static String run(GrpcKit kit) throws Exception {
        String topic = kit.topic("Normal");
        Producer producer = kit.producer(topic, null);
        SimpleConsumer consumer = kit.simpleConsumer("Rolling", topic, FilterExpression.SUB_ALL);
        LiteCases lite = new LiteCases(kit);
        LiteCases.Listener listener = lite.new Listener(m -> ConsumeResult.SUCCESS).subscribe("a");
        lite.send(1, "a");
        listener.expect(Map.of("a", 1));

        GrpcKit.Sink sink = kit.new Sink();
        List<String> sent = new ArrayList<>(), failures = new CopyOnWriteArrayList<>();
        new Thread(() -> receiveUntilOver(kit, consumer, sink, failures)).start();
        Process restart = new ProcessBuilder("sh", "-c", System.getenv("KIT_RESTART_PROXY")).inheritIO().start();
        for (boolean isLast = false; !isLast; Thread.sleep(SEND_INTERVAL_MS)) {
            isLast = !restart.isAlive();
            String key = "k" + sent.size();
            producer.send(kit.msg(topic, key, "x").build());
            sent.add(key);
        }
        check(restart.exitValue() == 0, "KIT_RESTART_PROXY exited with status " + restart.exitValue());
        sink.exactly(sent);
        check(failures.isEmpty(), "calls failed: " + failures);
        lite.send(1, "a");
        listener.expect(Map.of("a", 2));
        return sent.size() + " messages sent, received and acknowledged without a failed call; a lite consumer continued";
    }

    private static void receiveUntilOver(GrpcKit kit, SimpleConsumer consumer, GrpcKit.Sink sink, List<String> failures) {
        while (!kit.over) {
            try {
                for (MessageView m : consumer.receive(32, Duration.ofSeconds(60))) {
                    sink.add(m);
                    consumer.ack(m);
                }
            } catch (ClientException | RuntimeException e) {
                failures.add(e.toString());
                GrpcKit.sleep(500);
            }
        }
    }
}
