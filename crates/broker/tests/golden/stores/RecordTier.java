// Records the fixtures `*-tiered.tar.gz`: a RocketMQ broker copies messages to its POSIX tier, and then deletes the
// first files of its commit log. It takes about a minute.
//
//   java --add-opens java.base/java.nio=ALL-UNNAMED --add-opens java.base/jdk.internal.ref=ALL-UNNAMED \
//       --add-opens java.base/sun.nio.ch=ALL-UNNAMED -cp 'ROCKETMQ/lib/*' RecordTier.java /tmp/fixture
//   tar -C /tmp/fixture --exclude='*.bak' -czf 5.3.3-tiered.tar.gz store tier

import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.apache.rocketmq.broker.BrokerController;
import org.apache.rocketmq.broker.BrokerStartup;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.message.MessageDecoder;
import org.apache.rocketmq.common.message.MessageExtBrokerInner;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.tieredstore.TieredMessageStore;

public class RecordTier {
    /** The number of messages in each of a topic's two queues. */
    static final Map<String, Integer> COUNTS = Map.of("Idle", 5, "Gone", 5, "Orders", 60);

    public static void main(String[] args) throws Exception {
        Path root = Files.createDirectories(Path.of(args[0]));
        Path config = Files.writeString(root.resolve("broker.conf"), """
            brokerName=broker-x
            brokerIP1=127.0.0.1
            storePathRootDir=%1$s/store
            mappedFileSizeCommitLog=8192
            mappedFileSizeConsumeQueue=6000
            maxHashSlotNum=100
            maxIndexNum=1000
            timerWheelEnable=false
            enabledAppendPropCRC=true
            messageStorePlugIn=org.apache.rocketmq.tieredstore.TieredMessageStore
            tieredBackendServiceProvider=org.apache.rocketmq.tieredstore.provider.PosixFileSegment
            tieredStoreFilePath=%1$s/tier
            tieredStoreCommitLogMaxSize=4096
            tieredStoreGroupCommit=false
            tieredStoreIndexFileMaxHashSlotNum=100
            tieredStoreIndexFileMaxIndexNum=1000
            """.formatted(root));
        System.setProperty("rocketmq.home.dir", root.toString());
        System.setProperty("user.home", root.toString());
        BrokerController broker = BrokerStartup.start(BrokerStartup.createBrokerController(new String[] {"-c", config.toString()}));
        TieredMessageStore store = (TieredMessageStore) broker.getMessageStore();
        for (String topic : new String[] {"Idle", "Gone", "Orders"}) {
            broker.getTopicConfigManager().updateTopicConfig(new TopicConfig(topic, 2, 2));
            for (int number = 0; number < 2 * COUNTS.get(topic); number++) {
                if (!store.putMessage(message(topic, number % 2, number / 2)).isOk()) {
                    throw new IllegalStateException("cannot store a message");
                }
            }
        }
        for (String topic : COUNTS.keySet()) {
            for (int queueId = 0; queueId < 2; queueId++) {
                var file = store.getFlatFileStore().computeIfAbsent(new MessageQueue(topic, "broker-x", queueId));
                while (file.getConsumeQueueCommitOffset() < COUNTS.get(topic)) {
                    Thread.sleep(200);
                }
            }
        }
        // Only the topic's configuration: its files stay in the tier.
        broker.getTopicConfigManager().deleteTopicConfig("Gone");
        store.getCommitLog().deleteExpiredFile(0, 0, 0, true, 3);
        System.exit(0);
    }

    static MessageExtBrokerInner message(String topic, int queueId, int offset) {
        String key = topic + "-" + queueId + "-" + offset;
        MessageExtBrokerInner message = new MessageExtBrokerInner();
        message.setTopic(topic);
        message.setQueueId(queueId);
        message.setKeys(key);
        message.setBody("%-100s".formatted(key).getBytes());
        message.setBornHost(new InetSocketAddress("127.0.0.1", 1000));
        message.setStoreHost(new InetSocketAddress("127.0.0.1", 10911));
        message.setPropertiesString(MessageDecoder.messageProperties2String(message.getProperties()));
        return message;
    }
}
