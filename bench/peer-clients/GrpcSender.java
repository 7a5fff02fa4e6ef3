import java.io.IOException;
import java.time.Duration;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientConfigurationBuilder;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.producer.Producer;

/** RocketMQ's gRPC producer, for bench/production. */
public final class GrpcSender implements Senders.Sender {
    private static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();

    private final String topic;
    private final Producer producer;

    public static void main(String[] args) throws Exception {
        new Senders(GrpcSender::new).serve();
    }

    private GrpcSender(Senders.Target target) throws ClientException {
        topic = target.topic();
        ClientConfigurationBuilder configuration = ClientConfiguration.newBuilder()
            .setEndpoints(target.address())
            .enableSsl(target.usesTls())
            .setRequestTimeout(Duration.ofMillis(Senders.TIMEOUT_MILLIS));
        if (target.signs()) {
            configuration.setCredentialProvider(new StaticSessionCredentialsProvider(target.user(), target.password()));
        }
        producer = PROVIDER.newProducerBuilder().setClientConfiguration(configuration.build()).setMaxAttempts(1).build();
    }

    @Override
    public void send(byte[] body) throws ClientException {
        producer.send(PROVIDER.newMessageBuilder().setTopic(topic).setBody(body).build());
    }

    @Override
    public void close() throws IOException {
        producer.close();
    }
}
