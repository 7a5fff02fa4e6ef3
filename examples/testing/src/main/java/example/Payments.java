package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.time.Duration;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.stereotype.Component;

/** Sends and receives with the gRPC client. */
@Component
public class Payments implements AutoCloseable {
    static final String TOPIC = "Payments";

    private final ClientServiceProvider provider = ClientServiceProvider.loadService();
    private final Producer producer;
    private final SimpleConsumer consumer;

    Payments(@Value("${shop.grpc-endpoint}") String endpoint) throws ClientException {
        var config = ClientConfiguration.newBuilder().setEndpoints(endpoint).enableSsl(false).build();

        producer = provider.newProducerBuilder().setClientConfiguration(config).setTopics(TOPIC).build();
        consumer = provider.newSimpleConsumerBuilder()
                .setClientConfiguration(config)
                .setConsumerGroup("payments")
                .setSubscriptionExpressions(Map.of(TOPIC, FilterExpression.SUB_ALL))
                .setAwaitDuration(Duration.ofSeconds(15))
                .build();
    }

    public void send(String payment) throws ClientException {
        producer.send(provider.newMessageBuilder().setTopic(TOPIC).setBody(payment.getBytes(UTF_8)).build());
    }

    /** Waits for the next payment. Returns null if none arrives. */
    public String receive() throws ClientException {
        var messages = consumer.receive(1, Duration.ofSeconds(30));
        if (messages.isEmpty()) {
            return null;
        }

        var message = messages.get(0);
        consumer.ack(message);
        return UTF_8.decode(message.getBody()).toString();
    }

    @Override
    public void close() throws IOException {
        consumer.close();
        producer.close();
    }
}
