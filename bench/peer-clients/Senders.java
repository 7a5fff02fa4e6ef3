import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** The rounds of bench/production. Each producer has one send in flight. bench/senders.py describes the commands. */
final class Senders {
    /** What producers connect to. They sign nothing if the user is "-". */
    record Target(String address, String topic, boolean usesTls, String user, String password, int producers) {
        boolean signs() {
            return !user.equals("-");
        }
    }

    /** A producer with its own connection. */
    interface Sender extends AutoCloseable {
        /** Returns when the message is acknowledged, and never retries. */
        void send(byte[] body) throws Exception;
    }

    interface Connector {
        Sender connect(Target target) throws Exception;
    }

    static final int TIMEOUT_MILLIS = 60_000;
    private static final int BODY_BYTES = 1024;

    private final Connector connector;
    private final Map<Target, List<Sender>> connected = new HashMap<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final byte[] body = new byte[BODY_BYTES];

    Senders(Connector connector) {
        this.connector = connector;
        new Random(1).nextBytes(body);
    }

    void serve() throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            try {
                System.out.println(line.isEmpty() ? disconnect() : round(line.split(" ")));
            } catch (ExecutionException error) {
                System.out.println("failed " + causes(error.getCause()).replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    private String round(String[] words) throws ExecutionException, InterruptedException {
        Target target = new Target(words[1], words[2], Boolean.parseBoolean(words[3]), words[4], words[5], Integer.parseInt(words[6]));
        List<Sender> senders = connected.computeIfAbsent(target, key -> new ArrayList<>());
        int messages = 0;
        // On a slow machine, many first TLS handshakes at once would time out.
        while (senders.size() < target.producers) {
            Sender sender = threads.submit(() -> connector.connect(target)).get();
            senders.add(sender);
            messages += threads.submit(() -> sendUntil(sender, System.nanoTime())).get();
        }

        long endNanos = System.nanoTime() + (long) (Double.parseDouble(words[0]) * 1e9);
        List<Callable<Integer>> loops = new ArrayList<>();
        for (Sender sender : senders) {
            loops.add(() -> sendUntil(sender, endNanos));
        }

        for (Future<Integer> loop : threads.invokeAll(loops)) {
            messages += loop.get();
        }
        return "sent " + messages;
    }

    private int sendUntil(Sender sender, long endNanos) throws Exception {
        int messages = 0;
        do {
            sender.send(body);
            messages++;
        } while (System.nanoTime() < endNanos);
        return messages;
    }

    private String disconnect() throws Exception {
        // A producer may wait a second for its threads.
        List<Future<?>> closings = new ArrayList<>();
        for (List<Sender> senders : connected.values()) {
            for (Sender sender : senders) {
                closings.add(threads.submit(() -> {
                    sender.close();
                    return null;
                }));
            }
        }

        for (Future<?> closing : closings) {
            closing.get();
        }
        connected.clear();
        return "closed";
    }

    private static String causes(Throwable error) {
        return error.getCause() == null ? error.toString() : error + "; " + causes(error.getCause());
    }
}
