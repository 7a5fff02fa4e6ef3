import java.util.*;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.exception.RemotingException;

/** Uses the compacted topic Prices as a table. Arguments: the name server, and write or read. */
public class Compacted {
  static final String TOPIC = "Prices";
  static final int KEYS = 20, ROUNDS = 5;

  static void check(boolean condition, String what) {
    System.out.println((condition ? "PASS " : "FAIL ") + what);
  }

  static void put(DefaultMQProducer producer, String key, String value, boolean isTombstone) throws Exception {
    Message message = new Message(TOPIC, "price", key, value.getBytes());
    if (isTombstone) message.putUserProperty("TOMBSTONE", "true");
    producer.send(message, new SelectMessageQueueByHash(), key);
  }

  static void write(String namesrv) throws Exception {
    DefaultMQProducer producer = new DefaultMQProducer("writers");
    producer.setNamesrvAddr(namesrv);
    producer.setSendMsgTimeout(60_000);
    producer.start();
    for (int round = 1; round <= ROUNDS; round++)
      for (int key = 0; key < KEYS; key++) put(producer, "key" + key, "value" + round, false);
    put(producer, "key0", "deleted", true);
    try {
      producer.send(new Message(TOPIC, "no key".getBytes()));
      check(false, "a message without a key is rejected");
    } catch (MQBrokerException e) {
      check(e.getResponseCode() == 13 && e.getErrorMessage().equals("Required message key is missing"), "a message without a key is rejected");
    }
    producer.shutdown();
  }

  static void read(String namesrv) throws Exception {
    DefaultLitePullConsumer consumer = new DefaultLitePullConsumer("readers");
    consumer.setNamesrvAddr(namesrv);
    consumer.setAutoCommit(false);
    consumer.start();
    Collection<MessageQueue> queues = consumer.fetchMessageQueues(TOPIC);
    consumer.assign(queues);
    for (MessageQueue queue : queues) seekToBegin(consumer, queue);
    Map<String, Set<String>> found = new TreeMap<>(), expected = new TreeMap<>();
    for (int key = 0; key < KEYS; key++) expected.put("key" + key, Set.of(key == 0 ? "deleted" : "value" + ROUNDS));
    for (long end = System.nanoTime() + 120_000_000_000L; found.size() < KEYS && System.nanoTime() < end; )
      for (MessageExt message : consumer.poll(200))
        found.computeIfAbsent(message.getKeys(), key -> new TreeSet<>()).add(new String(message.getBody()));
    check(found.equals(expected), "seekToBegin finds only the last message of each key: " + found);
  }

  /** A seek interrupts the client's pull thread, which may then close the connection under the next seek. */
  static void seekToBegin(DefaultLitePullConsumer consumer, MessageQueue queue) throws Exception {
    for (int attempt = 1; ; attempt++) {
      try {
        consumer.seekToBegin(queue);
        return;
      } catch (MQClientException e) {
        if (attempt == 3 || !(e.getCause() instanceof RemotingException)) throw e;
      }
    }
  }

  public static void main(String[] args) throws Exception {
    int status = 0;
    try {
      if (args[1].equals("write")) write(args[0]);
      else read(args[0]);
    } catch (Exception e) {
      e.printStackTrace();
      status = 1;
    }
    System.exit(status);
  }
}
