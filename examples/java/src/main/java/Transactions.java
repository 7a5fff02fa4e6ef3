import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionChecker;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** Commits one payment, rolls one back, and leaves one to the broker's check. See docs/developing/transactions.md. */
public class Transactions {
    static final ClientServiceProvider provider = ClientServiceProvider.loadService();
    /** Stands in for the application's database. */
    static final Set<String> database = ConcurrentHashMap.newKeySet();

    /** Begins a transaction and sends its half message. */
    static Transaction prepare(Producer producer, String payment) throws ClientException {
        var transaction = producer.beginTransaction();
        var message = provider.newMessageBuilder().setTopic("Payments").setKeys(payment).setBody(payment.getBytes(UTF_8));
        producer.send(message.build(), transaction);
        return transaction;
    }

    public static void main(String[] args) throws Exception {
        var config = ClientConfiguration.newBuilder().setEndpoints("127.0.0.1:8081").enableSsl(false).build();
        TransactionChecker checker = message -> database.containsAll(message.getKeys())
                ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK;

        try (var producer = provider.newProducerBuilder()
                        .setClientConfiguration(config)
                        .setTopics("Payments")
                        .setTransactionChecker(checker)
                        .build();
                var consumer = provider.newSimpleConsumerBuilder()
                        .setClientConfiguration(config)
                        .setConsumerGroup("shipping")
                        .setSubscriptionExpressions(Map.of("Payments", FilterExpression.SUB_ALL))
                        .setAwaitDuration(Duration.ofSeconds(15))
                        .build()) {
            var transaction = prepare(producer, "payment-1");
            database.add("payment-1");
            transaction.commit();

            // The local transaction fails.
            prepare(producer, "payment-2").rollback();

            // It succeeds, but the commit is never sent, as after a crash.
            prepare(producer, "payment-3");
            database.add("payment-3");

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
