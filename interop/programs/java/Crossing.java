import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Messages between the Java client and others: body, tag, key and one property of each.
 * Usage: Crossing send|batch NAMESRV TOPIC, with a body on each line of stdin; Crossing recv NAMESRV TOPIC GROUP COUNT [TAG]
 */
public class Crossing {
    private static final long PATIENCE_SECONDS = 180;

    public static void main(String[] args) throws Exception {
        if (args[0].equals("recv")) {
            receive(args[1], args[2], args[3], Integer.parseInt(args[4]), args.length > 5 ? args[5] : "*");
        } else {
            send(args[1], args[2], args[0].equals("batch"));
        }
        System.out.flush();
        Runtime.getRuntime().halt(0);
    }

    private static void send(String namesrv, String topic, boolean isBatch) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("crossing_java");
        producer.setNamesrvAddr(namesrv);
        producer.setSendMsgTimeout(30_000);
        producer.setMqClientApiTimeout(30_000);
        producer.start();
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        List<Message> batch = new ArrayList<>();
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            Message message = new Message(topic, "TagX", "KeyX", line.getBytes(StandardCharsets.UTF_8));
            message.putUserProperty("color", "blue");
            if (isBatch) {
                batch.add(message);
            } else {
                producer.send(message);
            }
        }
        if (isBatch) {
            producer.send(batch);
        }
        producer.shutdown();
    }

    private static void receive(String namesrv, String topic, String group, int count, String tag) throws Exception {
        LinkedBlockingQueue<MessageExt> came = new LinkedBlockingQueue<>();
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(namesrv);
        consumer.setMqClientApiTimeout(30_000);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, tag);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            came.addAll(messages);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        Set<String> lines = new HashSet<>();
        while (lines.size() < count) {
            MessageExt message = came.poll(PATIENCE_SECONDS, TimeUnit.SECONDS);
            if (message == null) {
                System.err.println("missing " + (count - lines.size()));
                Runtime.getRuntime().halt(1);
            }
            String line = String.join(" ", message.getTags(), message.getKeys(), message.getUserProperty("color"),
                new String(message.getBody(), StandardCharsets.UTF_8));
            lines.add(line);
            System.out.println(line);
        }
        consumer.shutdown();
    }
}
