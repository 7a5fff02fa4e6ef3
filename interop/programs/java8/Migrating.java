import java.io.File;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyContext;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * The load of .ci/runner/migration_load.py, for any client since 4.3. Usage: Migrating NAMESRV TOPIC FLAG_DIRECTORY KIND...
 *
 * <p>A message's key is KIND-NUMBER. Prints "sent KEY BROKER" for an acknowledged message, "failed KEY ERROR" for an exception,
 * "got KEY" or "retrying KEY" for the group `current`, "read KEY" for the group `lagging`, and "wrong KEY REASON".
 * While the flag file `undecided` exists, open transactions stay open. While `paused` exists, `lagging` does not pull.
 */
public class Migrating implements TransactionListener {
    private static final List<String> TRANSACTIONAL = Arrays.asList("committed", "rolledback", "open", "abandoned");
    private static final int DELAY_LEVEL = 4;
    private static final int DELAY_MS = 30_000;
    private static final int TIMER_PRECISION_MS = 1000;
    private static final int SEND_INTERVAL_MS = 50;

    private final String namesrv;
    private final String topic;
    private final String flags;

    private Migrating(String namesrv, String topic, String flags) {
        this.namesrv = namesrv;
        this.topic = topic;
        this.flags = flags;
    }

    public static void main(String[] args) {
        try {
            new Migrating(args[0], args[1], args[2]).run(Arrays.copyOfRange(args, 3, args.length));
        } catch (Exception error) {
            // The client's threads would keep the process alive.
            error.printStackTrace();
            System.exit(1);
        }
    }

    private void run(String[] kinds) throws Exception {
        TransactionMQProducer producer = configured(new TransactionMQProducer("migrating"));
        producer.setTransactionListener(this);
        producer.setSendMsgTimeout(20_000);
        producer.start();
        waitForRoute(producer);
        consumer("current", "*", Migrating::consume);
        DefaultMQPushConsumer lagging = consumer("lagging", "plain", (messages, context) -> report("read", messages.get(0)));
        // In a fixed order, a kind could always go to the same broker.
        Random random = new Random(1);
        for (int number = 0; ; number++) {
            lagging.getDefaultMQPushConsumerImpl().setPause(isSet("paused"));
            send(producer, kinds[random.nextInt(kinds.length)], number);
            Thread.sleep(SEND_INTERVAL_MS);
        }
    }

    /** The topic is new, and a new JVM can spend the timeout of its first request on loading classes. */
    private void waitForRoute(TransactionMQProducer producer) throws InterruptedException {
        while (true) {
            try {
                producer.fetchPublishMessageQueues(topic);
                return;
            } catch (MQClientException noRoute) {
                Thread.sleep(1000);
            }
        }
    }

    private void send(TransactionMQProducer producer, String kind, int number) {
        String key = kind + "-" + number;
        Message message = new Message(topic, kind, key, body(key));
        if (kind.equals("delayed")) {
            message.setDelayTimeLevel(DELAY_LEVEL);
        } else if (kind.equals("timer")) {
            message.getProperties().put("TIMER_DELAY_SEC", String.valueOf(DELAY_MS / 1000));
        }
        try {
            SendResult result = TRANSACTIONAL.contains(kind) ? producer.sendMessageInTransaction(message, null) : producer.send(message);
            if (result.getSendStatus() == SendStatus.SEND_OK) {
                System.out.println("sent " + key + " " + result.getMessageQueue().getBrokerName());
            }
        } catch (Exception error) {
            System.out.println("failed " + key + " " + (error + " " + error.getCause()).replace('\n', ' '));
        }
    }

    private static ConsumeConcurrentlyStatus consume(List<MessageExt> messages, ConsumeConcurrentlyContext context) {
        MessageExt message = messages.get(0);
        if (message.getTags().equals("retried") && message.getReconsumeTimes() == 0) {
            System.out.println("retrying " + message.getKeys());
            context.setDelayLevelWhenNextConsume(DELAY_LEVEL);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        }
        return report("got", message);
    }

    private static ConsumeConcurrentlyStatus report(String word, MessageExt message) {
        String key = message.getKeys();
        long ageMs = System.currentTimeMillis() - message.getBornTimestamp();
        boolean isDelayed = message.getTags().equals("delayed") || message.getTags().equals("timer");
        if (!Arrays.equals(message.getBody(), body(key))) {
            System.out.println("wrong " + key + " has another body");
        } else if (outcome(message) == LocalTransactionState.ROLLBACK_MESSAGE) {
            System.out.println("wrong " + key + " was rolled back");
        } else if (isDelayed && ageMs < DELAY_MS - TIMER_PRECISION_MS) {
            System.out.println("wrong " + key + " arrived after " + ageMs + " ms");
        }
        System.out.println(word + " " + key);
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
    }

    /** Some bodies are long enough to be compressed. Those of transactions are not, because 4.3 and 4.4 corrupt them in a check. */
    private static byte[] body(String key) {
        boolean isLong = key.hashCode() % 8 == 0 && !TRANSACTIONAL.contains(key.split("-")[0]);
        byte[] body = new byte[isLong ? 5000 : 500];
        new Random(key.hashCode()).nextBytes(body);
        return body;
    }

    private DefaultMQPushConsumer consumer(String group, String tags, MessageListenerConcurrently listener) throws Exception {
        DefaultMQPushConsumer consumer = configured(new DefaultMQPushConsumer(group));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, tags);
        consumer.registerMessageListener(listener);
        consumer.start();
        return consumer;
    }

    /** With the default intervals of 30 s, each step of the migration would take that long. */
    private <T extends ClientConfig> T configured(T client) {
        client.setNamesrvAddr(namesrv);
        client.setPollNameServerInterval(1000);
        client.setHeartbeatBrokerInterval(3000);
        return client;
    }

    private boolean isSet(String flag) {
        return new File(flags, flag).exists();
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        boolean staysOpen = message.getTags().equals("open") || message.getTags().equals("abandoned");
        return staysOpen ? LocalTransactionState.UNKNOW : outcome(message);
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return isSet("undecided") ? LocalTransactionState.UNKNOW : outcome(message);
    }

    private static LocalTransactionState outcome(Message message) {
        boolean isRolledBack = message.getTags().equals("rolledback") || message.getTags().equals("abandoned");
        return isRolledBack ? LocalTransactionState.ROLLBACK_MESSAGE : LocalTransactionState.COMMIT_MESSAGE;
    }
}
