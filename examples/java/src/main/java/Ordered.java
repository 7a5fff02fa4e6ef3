import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.CountDownLatch;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.MessageListener;

/** Sends the steps of two orders, and consumes each order's steps in sequence. See docs/developing/ordered.md. */
public class Ordered {
    public static void main(String[] args) throws Exception {
        var provider = ClientServiceProvider.loadService();
        var config = ClientConfiguration.newBuilder().setEndpoints("127.0.0.1:8081").enableSsl(false).build();

        try (var producer = provider.newProducerBuilder().setClientConfiguration(config).setTopics("OrderSteps").build()) {
            for (String step : List.of("created", "paid", "shipped")) {
                for (String order : List.of("order-1", "order-2")) {
                    producer.send(provider.newMessageBuilder().setTopic("OrderSteps")
                            .setMessageGroup(order).setBody(step.getBytes(UTF_8)).build());
                }
            }
        }

        var history = new ConcurrentSkipListMap<String, String>();
        var remaining = new CountDownLatch(6);
        MessageListener listener = message -> {
            String step = UTF_8.decode(message.getBody()).toString();
            history.merge(message.getMessageGroup().orElseThrow(), step, (a, b) -> a + ", " + b);
            remaining.countDown();
            return ConsumeResult.SUCCESS;
        };
        try (var consumer = provider.newPushConsumerBuilder()
                .setClientConfiguration(config)
                .setConsumerGroup("tracking")
                .setSubscriptionExpressions(Map.of("OrderSteps", FilterExpression.SUB_ALL))
                .setMessageListener(listener)
                .build()) {
            remaining.await();
            history.forEach((order, steps) -> System.out.println(order + ": " + steps));
        }
    }
}
