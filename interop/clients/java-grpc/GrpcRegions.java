package kit;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;

import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/**
 * The gRPC client of the job `standby_clients`. It sends to a push consumer and a simple consumer until it is killed, with TLS
 * and the variables ACCESS_KEY and SECRET_KEY. Prints "sent TOPIC NUMBER" for what is acknowledged, and "got TOPIC NUMBER" for
 * what is consumed. Usage: GrpcRegions ENDPOINTS PUSH_TOPIC SIMPLE_TOPIC
 */
public final class GrpcRegions {
    private static final int PAUSE_MS = 100;
    private static final Duration INVISIBLE = Duration.ofSeconds(10);

    public static void main(String[] args) throws ClientException {
        String pushTopic = args[1];
        String simpleTopic = args[2];
        ClientConfiguration config = ClientConfiguration.newBuilder().setEndpoints(args[0]).enableSsl(true)
            .setCredentialProvider(new StaticSessionCredentialsProvider(System.getenv("ACCESS_KEY"), System.getenv("SECRET_KEY")))
            .setRequestTimeout(Duration.ofSeconds(20)).build();

        Producer producer = GrpcKit.PROVIDER.newProducerBuilder().setClientConfiguration(config)
            .setTopics(pushTopic, simpleTopic).build();
        GrpcKit.PROVIDER.newPushConsumerBuilder().setClientConfiguration(config).setConsumerGroup("g_" + pushTopic)
            .setSubscriptionExpressions(Map.of(pushTopic, FilterExpression.SUB_ALL))
            .setMessageListener(GrpcRegions::consume).build();
        SimpleConsumer simple = GrpcKit.PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(config)
            .setConsumerGroup("g_" + simpleTopic).setAwaitDuration(Duration.ofSeconds(5))
            .setSubscriptionExpressions(Map.of(simpleTopic, FilterExpression.SUB_ALL)).build();
        new Thread(() -> receive(simple)).start();

        for (int number = 0; ; number++) {
            send(producer, pushTopic, number);
            send(producer, simpleTopic, number);
        }
    }

    /** Repeats the send until it is acknowledged. */
    private static void send(Producer producer, String topic, int number) {
        String body = topic + " " + number;
        byte[] bytes = body.getBytes(StandardCharsets.UTF_8);
        while (true) {
            GrpcKit.sleep(PAUSE_MS);
            try {
                producer.send(GrpcKit.PROVIDER.newMessageBuilder().setTopic(topic).setBody(bytes).build());
                System.out.println("sent " + body);
                return;
            } catch (ClientException | RuntimeException failure) {
                report(failure);
            }
        }
    }

    private static void receive(SimpleConsumer consumer) {
        while (true) {
            try {
                for (MessageView message : consumer.receive(32, INVISIBLE)) {
                    consume(message);
                    consumer.ack(message);
                }
            } catch (ClientException | RuntimeException failure) {
                report(failure);
                GrpcKit.sleep(PAUSE_MS);
            }
        }
    }

    private static ConsumeResult consume(MessageView message) {
        System.out.println("got " + GrpcKit.text(message));
        return ConsumeResult.SUCCESS;
    }

    private static void report(Exception failure) {
        System.out.println("failed: " + failure.toString().replace('\n', ' '));
    }
}
