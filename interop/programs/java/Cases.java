import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.Callable;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** What programs that check something of a cluster have in common: a topic and a group, and lines that say what is so. */
class Cases {
    static final long PATIENCE_MS = 180_000;
    private static final int TIMEOUT_MS = 30_000;
    private static final long LOOK_MS = 100;
    private static int failed = 0;

    static {
        // The threads of its clients would keep a program that has failed from ending.
        Thread.currentThread().setUncaughtExceptionHandler((thread, failure) -> {
            failure.printStackTrace();
            System.out.println("FAIL " + failure);
            Runtime.getRuntime().halt(1);
        });
    }

    private Cases() {
    }

    static DefaultMQAdminExt admin(String namesrv) throws Exception {
        DefaultMQAdminExt admin = new DefaultMQAdminExt(TIMEOUT_MS);
        admin.setNamesrvAddr(namesrv);
        admin.start();
        return admin;
    }

    /** Makes a topic of so many queues and a group on a broker. */
    static void create(DefaultMQAdminExt admin, String broker, String topic, int queues, String group) throws Exception {
        admin.createAndUpdateTopicConfig(broker, new TopicConfig(topic, queues, queues, 6));
        SubscriptionGroupConfig config = new SubscriptionGroupConfig();
        config.setGroupName(group);
        admin.createAndUpdateSubscriptionGroupConfig(broker, config);
    }

    /** A producer that waits for a busy machine: what it sends again after a time-out would come twice. */
    static DefaultMQProducer producer(String namesrv, String group) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(group);
        producer.setNamesrvAddr(namesrv);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.setMqClientApiTimeout(TIMEOUT_MS);
        producer.start();
        return producer;
    }

    /** The queues of a topic that a consumer has now. */
    static Set<MessageQueue> queues(DefaultMQPushConsumer consumer, String topic) {
        Set<MessageQueue> queues = new HashSet<>();
        for (MessageQueue queue : consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable().keySet()) {
            if (queue.getTopic().equals(topic)) {
                queues.add(queue);
            }
        }
        return queues;
    }

    /** Waits until it is so, and says whether it was. What fails meanwhile, such as a call to a busy process, is not so yet. */
    static boolean check(String name, Callable<Boolean> isSo) throws InterruptedException {
        long end = System.currentTimeMillis() + PATIENCE_MS;
        while (true) {
            Exception failure = null;
            try {
                if (isSo.call()) {
                    System.out.println("PASS " + name);
                    return true;
                }
            } catch (Exception e) {
                failure = e;
            }
            if (System.currentTimeMillis() > end) {
                failed++;
                System.out.println("FAIL " + name + (failure == null ? "" : ": " + failure));
                return false;
            }
            Thread.sleep(LOOK_MS);
        }
    }

    /** Whether the group has committed the end of each queue of the topic, so that a rebalance delivers nothing again. */
    static boolean isCommitted(DefaultMQAdminExt admin, String topic, String group) throws Exception {
        var offsets = admin.examineConsumeStats(group, topic).getOffsetTable().values();
        return !offsets.isEmpty() && offsets.stream().allMatch(one -> one.getConsumerOffset() == one.getBrokerOffset());
    }

    /** Ends the program. */
    static void exit() {
        System.exit(failed == 0 ? 0 : 1);
    }
}
