import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.MessageListener;

/** Fails a message until it becomes a dead letter, and receives that. See docs/developing/retries.md. */
public class Retries {
    public static void main(String[] args) throws Exception {
        var provider = ClientServiceProvider.loadService();
        var config = ClientConfiguration.newBuilder().setEndpoints("127.0.0.1:8081").enableSsl(false).build();

        try (var producer = provider.newProducerBuilder().setClientConfiguration(config).setTopics("Emails").build()) {
            producer.send(provider.newMessageBuilder().setTopic("Emails").setBody("welcome".getBytes(UTF_8)).build());
        }

        MessageListener listener = message -> {
            System.out.println("attempt " + message.getDeliveryAttempt() + " failed");
            return ConsumeResult.FAILURE;
        };
        try (var mailer = provider.newPushConsumerBuilder()
                        .setClientConfiguration(config)
                        .setConsumerGroup("mailer")
                        .setSubscriptionExpressions(Map.of("Emails", FilterExpression.SUB_ALL))
                        .setMessageListener(listener)
                        .build();
                var support = provider.newSimpleConsumerBuilder()
                        .setClientConfiguration(config)
                        .setConsumerGroup("support")
                        .setSubscriptionExpressions(Map.of("%DLQ%mailer", FilterExpression.SUB_ALL))
                        .setAwaitDuration(Duration.ofSeconds(15))
                        .build()) {
            for (int count = 0; count < 1; ) {
                for (var message : support.receive(16, Duration.ofSeconds(30))) {
                    System.out.println("dead letter: " + UTF_8.decode(message.getBody()));
                    support.ack(message);
                    count++;
                }
            }
        }
    }
}
