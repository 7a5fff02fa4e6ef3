import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.SendReceipt;

/** Schedules three reminders, recalls one, and receives the others when they are due. See docs/developing/delayed.md. */
public class Delayed {
    static final ClientServiceProvider provider = ClientServiceProvider.loadService();

    static SendReceipt schedule(Producer producer, String text, int delaySeconds) throws ClientException {
        return producer.send(provider.newMessageBuilder().setTopic("Reminders").setBody(text.getBytes(UTF_8))
                .setDeliveryTimestamp(System.currentTimeMillis() + delaySeconds * 1000L).build());
    }

    public static void main(String[] args) throws Exception {
        var config = ClientConfiguration.newBuilder().setEndpoints("127.0.0.1:8081").enableSsl(false).build();
        try (var producer = provider.newProducerBuilder().setClientConfiguration(config).setTopics("Reminders").build();
                var consumer = provider.newSimpleConsumerBuilder()
                        .setClientConfiguration(config)
                        .setConsumerGroup("reminding")
                        .setSubscriptionExpressions(Map.of("Reminders", FilterExpression.SUB_ALL))
                        .setAwaitDuration(Duration.ofSeconds(15))
                        .build()) {
            schedule(producer, "after 15 seconds", 15);
            schedule(producer, "after 5 seconds", 5);
            var receipt = schedule(producer, "after 10 seconds", 10);
            producer.recallMessage("Reminders", receipt.getRecallHandle());

            for (int count = 0; count < 2; ) {
                for (var message : consumer.receive(16, Duration.ofSeconds(30))) {
                    System.out.println("received: " + UTF_8.decode(message.getBody()));
                    consumer.ack(message);
                    count++;
                }
            }
        }
    }
}
