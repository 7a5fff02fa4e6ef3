import java.io.File;
import java.util.List;
import java.util.Random;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyContext;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;

/**
 * The applications of .ci/suites/test_standby_rocketmq.py, for any client since 4.7.
 * Usage: Trial NAMESRV TOPIC GROUP ACCESS_KEY SECRET_KEY FLAG_DIRECTORY KIND...
 *
 * <p>A message's body is KIND-NUMBER. Prints "sent BODY" for an acknowledged message, "failed BODY REASON" for any other,
 * "got BODY" for a consumed one, "returned BODY" for one that is sent back, and "wrong BODY REASON".
 * Transactions stay open until the flag file `decided` exists. Once `plain` exists, only that kind is sent.
 */
public class Trial implements TransactionListener {
    private static final int DELAY_LEVEL = 5;
    private static final int DELAY_MS = 60_000;
    private static final int DEAD_LETTER_LEVEL = -1;
    private static final int TIMER_PRECISION_MS = 1000;
    private static final int SEND_INTERVAL_MS = 50;

    private final String namesrv;
    private final String topic;
    private final RPCHook signer;
    private final String flags;

    private Trial(String namesrv, String topic, RPCHook signer, String flags) {
        this.namesrv = namesrv;
        this.topic = topic;
        this.signer = signer;
        this.flags = flags;
    }

    public static void main(String[] args) {
        try {
            RPCHook signer = new AclClientRPCHook(new SessionCredentials(args[3], args[4]));
            Trial trial = new Trial(args[0], args[1], signer, args[5]);
            trial.startConsumer(args[2]);
            trial.produce(List.of(args).subList(6, args.length));
        } catch (Exception error) {
            // The client's threads would keep the process alive.
            error.printStackTrace();
            System.exit(1);
        }
    }

    private void startConsumer(String group) throws Exception {
        DefaultMQPushConsumer consumer = configured(new DefaultMQPushConsumer(group, signer, new AllocateMessageQueueAveragely()));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) Trial::consume);
        consumer.start();
    }

    private void produce(List<String> kinds) throws Exception {
        TransactionMQProducer producer = configured(new TransactionMQProducer("trial", signer));
        producer.setTransactionListener(this);
        producer.setSendMsgTimeout(20_000);
        producer.start();

        // In a fixed order, a kind could always go to the same queue.
        Random random = new Random(1);
        for (int number = 0; ; number++) {
            String kind = isSet("plain") ? "plain" : kinds.get(random.nextInt(kinds.size()));
            send(producer, kind, kind + "-" + number);
            Thread.sleep(SEND_INTERVAL_MS);
        }
    }

    private void send(TransactionMQProducer producer, String kind, String body) {
        Message message = new Message(topic, kind, body.getBytes());
        if (kind.equals("delayed")) {
            message.setDelayTimeLevel(DELAY_LEVEL);
        } else if (kind.equals("timer")) {
            message.getProperties().put("TIMER_DELAY_SEC", String.valueOf(DELAY_MS / 1000));
        }

        try {
            boolean isHalf = kind.equals("open") || kind.equals("abandoned");
            SendResult result = isHalf ? producer.sendMessageInTransaction(message, null) : producer.send(message);
            SendStatus status = result.getSendStatus();
            System.out.println(status == SendStatus.SEND_OK ? "sent " + body : "failed " + body + " " + status);
        } catch (Exception error) {
            System.out.println("failed " + body + " " + (error + " " + error.getCause()).replace('\n', ' '));
        }
    }

    private static ConsumeConcurrentlyStatus consume(List<MessageExt> messages, ConsumeConcurrentlyContext context) {
        MessageExt message = messages.get(0);
        String kind = message.getTags();
        String body = new String(message.getBody());
        if (kind.equals("dead") || (kind.equals("retried") && message.getReconsumeTimes() == 0)) {
            System.out.println("returned " + body);
            context.setDelayLevelWhenNextConsume(kind.equals("dead") ? DEAD_LETTER_LEVEL : DELAY_LEVEL);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        }

        long ageMs = System.currentTimeMillis() - message.getBornTimestamp();
        if (kind.equals("abandoned")) {
            System.out.println("wrong " + body + " was rolled back");
        } else if ((kind.equals("delayed") || kind.equals("timer")) && ageMs < DELAY_MS - TIMER_PRECISION_MS) {
            System.out.println("wrong " + body + " arrived after " + ageMs + " ms");
        }
        System.out.println("got " + body);
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
    }

    /** With the default intervals of 30 s, each step of a switch would take that long. */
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
        return LocalTransactionState.UNKNOW;
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        if (!isSet("decided")) {
            return LocalTransactionState.UNKNOW;
        }
        return message.getTags().equals("open") ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
    }
}
