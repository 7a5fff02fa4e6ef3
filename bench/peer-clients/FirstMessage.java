import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

/**
 * The clients of bench/first-message. For each input line "PROTOCOL ADDRESS TOPIC", new clients send and receive one message.
 * Prints "received" when it has arrived, and "idle" when it waits for the next line.
 */
public class FirstMessage {
    static final String GROUP = "first-message";
    static final byte[] BODY = new byte[100];

    public static void main(String[] args) {
        var input = new BufferedReader(new InputStreamReader(System.in));
        try {
            System.out.println("idle");
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                if (words[0].equals("grpc")) {
                    overGrpc(words[1], words[2]);
                } else {
                    overRemoting(words[1], words[2]);
                }
                System.out.println("idle");
            }
        } catch (Exception error) {
            // The clients' threads would keep the JVM alive.
            error.printStackTrace();
            System.exit(1);
        }
    }

    static void overRemoting(String nameServer, String topic) throws Exception {
        var producer = new DefaultMQProducer(GROUP);
        producer.setNamesrvAddr(nameServer);
        producer.start();
        producer.send(new Message(topic, BODY), 30_000);

        var arrival = new CompletableFuture<Void>();
        var consumer = new DefaultMQPushConsumer(GROUP);
        consumer.setNamesrvAddr(nameServer);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            arrival.complete(null);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        arrival.get(60, TimeUnit.SECONDS);
        System.out.println("received");

        consumer.shutdown();
        producer.shutdown();
    }

    static void overGrpc(String endpoint, String topic) throws Exception {
        var provider = ClientServiceProvider.loadService();
        var config = ClientConfiguration.newBuilder()
                .setEndpoints(endpoint)
                .enableSsl(false)
                .setRequestTimeout(Duration.ofSeconds(30))
                .build();

        try (var producer = provider.newProducerBuilder().setClientConfiguration(config).setTopics(topic).build();
                var consumer = provider.newSimpleConsumerBuilder()
                        .setClientConfiguration(config)
                        .setConsumerGroup(GROUP)
                        .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
                        .setAwaitDuration(Duration.ofSeconds(15))
                        .build()) {
            producer.send(provider.newMessageBuilder().setTopic(topic).setBody(BODY).build());
            if (consumer.receive(1, Duration.ofSeconds(30)).isEmpty()) {
                throw new IllegalStateException("the message did not arrive");
            }
            System.out.println("received");
        }
    }
}
