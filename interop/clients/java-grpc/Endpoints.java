package kit;

import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;

import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientConfigurationBuilder;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/** The Java client's part of the job `grpc_endpoints`, which describes the arguments and the steps. */
public final class Endpoints {
    private static final int ROUND = 4;
    private static final int LIMIT_MS = 60_000;
    private static final int PAUSE_MS = 200;
    private static final int IDLE_MS = 800;
    private static final Duration INVISIBLE = Duration.ofSeconds(10);

    private final String name;
    private final String endpoints;
    private final Set<Integer> acknowledged = ConcurrentHashMap.newKeySet();
    private int sent;
    private volatile Exception error;

    private Endpoints(String form) {
        name = form.split("=")[0];
        endpoints = form.split("=")[1];
    }

    public static void main(String[] forms) {
        List<CompletableFuture<Boolean>> results = new ArrayList<>();
        for (String form : forms) {
            results.add(CompletableFuture.supplyAsync(new Endpoints(form)::passes, task -> new Thread(task).start()));
        }
        long failures = results.stream().filter(result -> !result.join()).count();
        Runtime.getRuntime().halt(failures == 0 ? 0 : 1);
    }

    private boolean passes() {
        try {
            run();
            System.out.println("PASS " + name + " " + sent + " messages");
            return true;
        } catch (ClientException | RuntimeException e) {
            Throwable root = e;
            while (root.getCause() != null) {
                root = root.getCause();
            }
            System.out.println("FAIL " + name + " " + root.toString().replace('\n', ' '));
            return false;
        }
    }

    private void run() throws ClientException {
        ClientConfigurationBuilder builder = ClientConfiguration.newBuilder().setEndpoints(endpoints)
            .enableSsl(name.endsWith("-tls")).setRequestTimeout(Duration.ofSeconds(20));
        String user = System.getenv("ACCESS_KEY");
        if (user != null) {
            builder.setCredentialProvider(new StaticSessionCredentialsProvider(user, System.getenv("SECRET_KEY")));
        }
        ClientConfiguration config = builder.build();
        Producer producer;
        SimpleConsumer consumer;
        synchronized (Endpoints.class) { // a start has a short time limit, which many at once would exceed
            producer = GrpcKit.PROVIDER.newProducerBuilder().setClientConfiguration(config).setTopics(name).build();
            consumer = GrpcKit.PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(config).setConsumerGroup(name)
                .setAwaitDuration(Duration.ofSeconds(5)).setSubscriptionExpressions(Map.of(name, FilterExpression.SUB_ALL)).build();
        }
        new Thread(() -> receive(consumer)).start();
        exchange(producer);
        System.out.println("READY " + name);
        while (!Files.exists(Path.of(System.getenv("HOME"), "stopped"))) {
            send(producer);
            GrpcKit.sleep(IDLE_MS);
        }
        exchange(producer);
    }

    private void exchange(Producer producer) {
        int goal = sent + ROUND;
        long end = GrpcKit.now() + LIMIT_MS;
        while (sent < goal || !IntStream.range(0, sent).allMatch(acknowledged::contains)) {
            GrpcKit.check(GrpcKit.now() < end, "sent " + sent + " of " + goal + ", received " + acknowledged.size() + ": " + error);
            if (sent < goal) {
                send(producer);
            } else {
                GrpcKit.sleep(PAUSE_MS);
            }
        }
    }

    private void send(Producer producer) {
        byte[] body = Integer.toString(sent).getBytes(StandardCharsets.UTF_8);
        try {
            producer.send(GrpcKit.PROVIDER.newMessageBuilder().setTopic(name).setBody(body).build());
            sent++;
        } catch (ClientException | RuntimeException e) {
            error = e;
        }
        GrpcKit.sleep(PAUSE_MS);
    }

    private void receive(SimpleConsumer consumer) {
        while (true) {
            try {
                for (MessageView message : consumer.receive(32, INVISIBLE)) {
                    consumer.ack(message);
                    acknowledged.add(Integer.parseInt(GrpcKit.text(message)));
                }
            } catch (ClientException | RuntimeException e) {
                error = e;
                GrpcKit.sleep(PAUSE_MS);
            }
        }
    }
}
