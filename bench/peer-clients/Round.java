import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.BitSet;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;

/** One round of bench/peers or bench/work-queue with a Java client. bench/peer_clients.py describes the commands. */
final class Round {
    /** A producer and the consumers of the round's topic, which report to the round. */
    interface Client extends AutoCloseable {
        /** Sends asynchronously, and blocks while too much is in flight. The caller reuses the body. */
        void send(byte[] body) throws Exception;
    }

    interface Connector {
        Client connect(Round round) throws Exception;
    }

    private static final long SECOND_NANOS = 1_000_000_000L, STALL_NANOS = 60 * SECOND_NANOS;

    final String address, topic;
    final int rate, lingerMillis, batchBytes, fetchMessages, inFlight, consumers;
    private final long seconds, warmupSeconds, messagesMax, backlogMax;
    private final byte[] template;
    private final AtomicLong acknowledged = new AtomicLong(), settled = new AtomicLong();
    private final BitSet seen = new BitSet();
    private final long[] latencyNanos;
    private volatile int distinct;
    private volatile long beganNanos, lastNanos;

    private Round(String[] words) {
        address = words[0];
        topic = words[1];
        int[] numbers = Arrays.stream(words).skip(2).mapToInt(Integer::parseInt).toArray();
        template = new byte[numbers[0]];
        rate = numbers[1];
        warmupSeconds = numbers[2];
        seconds = numbers[3];
        lingerMillis = numbers[4];
        batchBytes = numbers[5];
        fetchMessages = numbers[6];
        inFlight = numbers[7];
        messagesMax = numbers[8];
        consumers = numbers[9];
        backlogMax = numbers[10];
        new Random(1).nextBytes(template);
        latencyNanos = new long[Math.toIntExact(rate * seconds)];
    }

    static void serve(Connector connector) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        try {
            for (String line; (line = input.readLine()) != null; ) {
                Round round = new Round(line.split(" "));
                try (Client client = connector.connect(round)) {
                    // Message 0 proves that both sides are connected.
                    client.send(round.number(round.template.clone(), 0));
                    round.await(1);
                    System.out.println("ready");
                    input.readLine();
                    System.out.println(round.run(client));
                    input.readLine();
                }
                System.out.println("closed");
            }
        } catch (Exception error) {
            fail(error);
        }
        System.exit(0);
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    void acknowledge() {
        acknowledged.incrementAndGet();
    }

    /** Counts the acks of a work queue's consumers that have succeeded. */
    void settle(int count) {
        lastNanos = System.nanoTime();
        settled.addAndGet(count);
    }

    static void until(String what, Callable<Boolean> condition) throws Exception {
        long began = System.nanoTime();
        while (!condition.call()) {
            if (System.nanoTime() - began > STALL_NANOS) {
                throw new IllegalStateException("timed out waiting until " + what);
            }
            Thread.sleep(2);
        }
    }

    /** Checks the bodies that the consumer has received. */
    synchronized <T> void receive(Iterable<T> messages, Function<T, byte[]> bodyOf) {
        long now = System.nanoTime();
        int fresh = 0;
        for (T message : messages) {
            byte[] body = bodyOf.apply(message);
            if (!Arrays.equals(body, Integer.BYTES, body.length, template, Integer.BYTES, template.length)) {
                fail(new IllegalStateException("a body has changed"));
            }
            int number = ByteBuffer.wrap(body).getInt();
            if (seen.get(number)) {
                continue;
            }
            seen.set(number);
            fresh++;
            long index = number - 1 - rate * warmupSeconds;
            if (rate > 0 && index >= 0) {
                latencyNanos[(int) index] = now - dueNanos(number);
            }
        }
        if (fresh > 0) {
            lastNanos = now;
            distinct += fresh;
        }
    }

    private String run(Client client) throws Exception {
        byte[] body = template.clone();
        long allSeconds = warmupSeconds + seconds;
        int sent = 0;
        beganNanos = System.nanoTime();
        while (rate > 0 ? sent < rate * allSeconds : sent < messagesMax && System.nanoTime() - beganNanos < allSeconds * SECOND_NANOS) {
            sent++;
            for (long early; rate > 0 && (early = dueNanos(sent) - System.nanoTime()) > 0; ) {
                LockSupport.parkNanos(early);
            }
            if (rate == 0 && consumers > 0 && sent - distinct > backlogMax) {
                long wanted = sent - backlogMax;
                until("the backlog shrinks", () -> distinct >= wanted);
            }
            client.send(number(body, sent));
        }
        await(sent + 1);
        Arrays.sort(latencyNanos);
        return "{\"messages\": " + sent + ", \"seconds\": " + (double) (lastNanos - beganNanos) / SECOND_NANOS
            + ", \"p50_ms\": " + percentileMillis(50) + ", \"p99_ms\": " + percentileMillis(99) + "}";
    }

    /** Waits until the messages from 0 to count - 1 are acknowledged and received, and in a work queue also settled. */
    private void await(int count) throws InterruptedException {
        long began = System.nanoTime();
        while (acknowledged.get() < count || distinct < count || consumers > 0 && settled.get() < count) {
            if (System.nanoTime() - began > STALL_NANOS) {
                String consumed = distinct + " received, " + settled + " settled";
                fail(new IllegalStateException(count + " sent, " + acknowledged + " acknowledged, " + consumed));
            }
            Thread.sleep(2);
        }
        synchronized (this) {
            if (seen.nextClearBit(0) != count) {
                fail(new IllegalStateException("message " + seen.nextClearBit(0) + " is missing"));
            }
        }
    }

    private byte[] number(byte[] body, int number) {
        ByteBuffer.wrap(body).putInt(number);
        return body;
    }

    private long dueNanos(int number) {
        return beganNanos + number * SECOND_NANOS / rate;
    }

    private double percentileMillis(int percent) {
        return rate == 0 ? 0 : latencyNanos[(int) ((long) latencyNanos.length * percent / 100)] / 1e6;
    }
}
