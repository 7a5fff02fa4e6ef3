import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;

/**
 * The remoting client of the job `standby_clients`. It has the messages and the output of {@link Switches}, and signs with
 * the variables ACCESS_KEY and SECRET_KEY. Usage: Regions NAMESRV TOPIC ORDERED_TOPIC
 */
public final class Regions {
    private static final String[] KINDS = {"plain", "delayed", "retried", "ordered", "committed", "checked", "rolledback"};
    private static final int PAUSE_MS = 100;
    private static final RPCHook SIGNER =
        new AclClientRPCHook(new SessionCredentials(System.getenv("ACCESS_KEY"), System.getenv("SECRET_KEY")));

    public static void main(String[] args) throws Exception {
        TransactionMQProducer producer = at(args[0], new TransactionMQProducer("p_" + args[1], SIGNER));
        producer.setTransactionListener(new Switches());
        producer.start();

        DefaultMQPushConsumer concurrent = consumer(args[0], args[1]);
        concurrent.registerMessageListener((MessageListenerConcurrently) (messages, context) -> consume(messages.get(0)));
        concurrent.start();

        DefaultMQPushConsumer orderly = consumer(args[0], args[2]);
        orderly.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            consume(messages.get(0));
            return ConsumeOrderlyStatus.SUCCESS;
        });
        orderly.start();

        for (int number = 0; ; number++) {
            for (String kind : KINDS) {
                String topic = kind.equals("ordered") ? args[2] : args[1];
                String body = kind + " " + number;
                do {
                    Thread.sleep(PAUSE_MS);
                } while (!send(producer, kind, new Message(topic, body.getBytes())));
                System.out.println("sent " + body);
            }
        }
    }

    private static boolean send(TransactionMQProducer producer, String kind, Message message) {
        if (kind.equals("delayed")) {
            message.setDelayTimeLevel(2);
        }

        try {
            SendResult result = switch (kind) {
                case "committed", "checked", "rolledback" -> producer.sendMessageInTransaction(message, null);
                default -> producer.send(message);
            };
            return result.getSendStatus() == SendStatus.SEND_OK;
        } catch (Exception failure) {
            System.out.println("failed: " + failure.toString().replace('\n', ' '));
            return false;
        }
    }

    private static ConsumeConcurrentlyStatus consume(MessageExt message) {
        String body = new String(message.getBody());
        if (body.startsWith("retried") && message.getReconsumeTimes() == 0) {
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        }

        System.out.println("got " + body);
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
    }

    private static DefaultMQPushConsumer consumer(String namesrv, String topic) throws MQClientException {
        DefaultMQPushConsumer consumer = at(namesrv, new DefaultMQPushConsumer("g_" + topic, SIGNER));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        return consumer;
    }

    /** The interval is the one that the guide recommends. The timeout lets a new JVM on a busy machine finish its first handshake. */
    private static <T extends ClientConfig> T at(String namesrv, T client) {
        client.setNamesrvAddr(namesrv);
        client.setPollNameServerInterval(1000);
        client.setMqClientApiTimeout(20_000);
        return client;
    }
}
