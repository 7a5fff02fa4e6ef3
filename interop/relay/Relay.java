package relay;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.LockSupport;

import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.exception.RemotingTimeoutException;
import org.apache.rocketmq.remoting.exception.RemotingTooMuchRequestException;

/**
 * Runs the remoting producers and consumers of the randomized cluster test, with the client 4.9 or 5.x.
 * xtask/src/harness/java/jvm.rs describes the arguments, commands and reports.
 */
public final class Relay {
    /** Replaces the client's intervals of 20 and 30 seconds. */
    private static final int INTERVAL_MS = 3000;
    /** A concurrent push consumer fails the first delivery of each message whose number is a multiple of this. */
    private static final int FAILURE_PERIOD = 17;

    private final String topic;
    private final RPCHook signer;
    private final ExecutorService senders = Executors.newCachedThreadPool();
    private final Map<String, DefaultMQProducer> producers = new HashMap<>();
    private final Map<String, DefaultMQPushConsumer> pushConsumers = new HashMap<>();
    private final Map<String, DefaultLitePullConsumer> pullConsumers = new HashMap<>();

    private record Member(String name, String group, String style, String nameServers, String syntax, String filter) {
    }

    private Relay(String[] args) {
        topic = args[0];
        signer = args.length > 1 ? new AclClientRPCHook(new SessionCredentials(args[1], args[2])) : null;
    }

    public static void main(String[] args) {
        System.setProperty("rocketmq.client.rebalance.waitInterval", String.valueOf(INTERVAL_MS));
        System.setProperty("rocketmq.client.rebalance.lockInterval", String.valueOf(INTERVAL_MS));
        Relay relay = new Relay(args);
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> relay.execute(line.split("\t")));
        System.exit(0);
    }

    private void execute(String[] words) {
        try {
            switch (words[0]) {
                case "send" -> {
                    DefaultMQProducer producer = producers.get(words[1]);
                    senders.execute(() -> send(producer, words[2], words[3]));
                    return;
                }
                case "produce" -> startProducer(words[1], words[2]);
                case "join" -> join(new Member(words[1], words[2], words[3], words[4], words[5], words[6]));
                case "subscribe" -> resubscribe(pushConsumers.get(words[1]), words[2], words[3]);
                case "leave" -> leave(words[1]);
                default -> throw new IllegalArgumentException("unknown command " + words[0]);
            }
            report("done");
        } catch (Exception e) {
            e.printStackTrace();
            report("error", rootCause(e).toString());
        }
    }

    /** Gives each client its own id and connections, as if it had its own process. */
    private static void configure(ClientConfig client, String name, String nameServers) {
        client.setInstanceName(name);
        client.setNamesrvAddr(nameServers);
        client.setHeartbeatBrokerInterval(INTERVAL_MS);
        client.setPollNameServerInterval(INTERVAL_MS);
    }

    private void startProducer(String name, String nameServers) throws MQClientException {
        DefaultMQProducer producer = new DefaultMQProducer("producers", signer);
        configure(producer, name, nameServers);
        producer.start();
        producers.put(name, producer);
    }

    private void send(DefaultMQProducer producer, String number, String tag) {
        Message message = new Message(topic, tag, number.getBytes(StandardCharsets.UTF_8));
        message.putUserProperty("color", tag);
        try {
            SendResult result = producer.send(message);
            if (result.getSendStatus() == SendStatus.SEND_OK) {
                report("sent", number, result.getMessageQueue().getBrokerName() + "/" + result.getMessageQueue().getQueueId());
            } else {
                report("unconfirmed", number);
            }
        } catch (Exception e) {
            Throwable cause = rootCause(e);
            if (cause instanceof RemotingTimeoutException || cause instanceof RemotingTooMuchRequestException) {
                report("unconfirmed", number);
            } else {
                report("failed", number, cause.toString());
            }
        }
    }

    private void join(Member member) throws Exception {
        if (member.style().equals("LitePull")) {
            startPullConsumer(member);
        } else {
            startPushConsumer(member);
        }
    }

    private void startPushConsumer(Member member) throws Exception {
        var consumer = new DefaultMQPushConsumer(member.group(), signer, new AllocateMessageQueueAveragely());
        configure(consumer, member.name(), member.nameServers());
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setConsumeThreadMin(2);
        consumer.setAwaitTerminationMillisWhenShutdown(INTERVAL_MS);
        consumer.subscribe(topic, selector(member.syntax(), member.filter()));
        if (member.style().equals("Broadcasting")) {
            // MessageModel is in another package in each release, so this file cannot name the class.
            consumer.setMessageModel(Enum.valueOf(consumer.getMessageModel().getDeclaringClass(), "BROADCASTING"));
        }

        if (member.style().equals("Orderly")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                process(member, messages.get(0));
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                context.setDelayLevelWhenNextConsume(1);
                return processOrFail(member, messages.get(0));
            });
        }
        consumer.start();
        pushConsumers.put(member.name(), consumer);
    }

    /** Holds the client's heartbeat lock, because subscribe() tells no broker while a periodic heartbeat is in progress. */
    @SuppressWarnings("deprecation")
    private void resubscribe(DefaultMQPushConsumer consumer, String syntax, String filter) throws Exception {
        var client = consumer.getDefaultMQPushConsumerImpl().getmQClientFactory();
        var field = client.getClass().getDeclaredField("lockHeartbeat");
        field.setAccessible(true);
        Lock heartbeats = (Lock) field.get(client);
        heartbeats.lock();
        try {
            consumer.subscribe(topic, selector(syntax, filter));
        } finally {
            heartbeats.unlock();
        }
    }

    private void startPullConsumer(Member member) throws MQClientException {
        var consumer = new DefaultLitePullConsumer(member.group(), signer);
        configure(consumer, member.name(), member.nameServers());
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, selector(member.syntax(), member.filter()));
        consumer.start();
        pullConsumers.put(member.name(), consumer);

        new Thread(() -> {
            while (consumer.isRunning()) {
                consumer.poll(200).forEach(message -> process(member, message));
                // poll() holds the consumer's monitor, for which shutdown() would otherwise wait indefinitely.
                LockSupport.parkNanos(5_000_000);
            }
        }).start();
    }

    private void leave(String name) {
        if (pushConsumers.containsKey(name)) {
            pushConsumers.remove(name).shutdown();
        } else {
            pullConsumers.remove(name).shutdown();
        }
    }

    private static MessageSelector selector(String syntax, String filter) {
        return syntax.equals("Sql") ? MessageSelector.bySql(filter) : MessageSelector.byTag(filter);
    }

    private static ConsumeConcurrentlyStatus processOrFail(Member member, MessageExt message) {
        boolean mayFail = member.style().equals("Push") && message.getReconsumeTimes() == 0;
        if (mayFail && Integer.parseInt(body(message)) % FAILURE_PERIOD == 0) {
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        }
        process(member, message);
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
    }

    private static void process(Member member, MessageExt message) {
        report("processed", body(message), member.name(), message.getBrokerName() + "/" + message.getQueueId());
    }

    private static String body(MessageExt message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }

    private static Throwable rootCause(Throwable error) {
        return error.getCause() == null ? error : rootCause(error.getCause());
    }

    private static void report(String... words) {
        System.out.println(String.join("\t", words).replace('\n', ' '));
    }
}
