import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;

/**
 * The application of the Helm chart's jobs, with the client's default settings. It sends through the proxy until it is killed.
 * The group "proxied" consumes through the proxy, and the group "direct" from the brokers.
 *
 * <p>Prints "acknowledged NUMBER MILLIS BROKER" or "failed NUMBER MILLIS ERROR" for each send, and "got GROUP NUMBER MILLIS"
 * for each delivery. Usage: Rollouts PROXY NAMESRV USER PASSWORD
 */
public final class Rollouts {
    private static final String TOPIC = "Orders";
    private static final String BODY_PREFIX = "order ";
    private static final int PAUSE_MS = 100;

    public static void main(String[] args) throws Exception {
        RPCHook signer = new AclClientRPCHook(new SessionCredentials(args[2], args[3]));
        DefaultMQProducer producer = new DefaultMQProducer("shop", signer);
        producer.setNamesrvAddr(args[0]);
        producer.start();
        consume("proxied", args[0], signer);
        consume("direct", args[1], signer);

        for (int number = 1; ; number++) {
            send(producer, number);
            Thread.sleep(PAUSE_MS);
        }
    }

    private static void send(DefaultMQProducer producer, int number) {
        String word = "failed";
        String detail;
        try {
            SendResult result = producer.send(new Message(TOPIC, (BODY_PREFIX + number).getBytes()));
            if (result.getSendStatus() == SendStatus.SEND_OK) {
                word = "acknowledged";
                detail = result.getMessageQueue().getBrokerName();
            } else {
                detail = result.getSendStatus().toString();
            }
        } catch (Exception failure) {
            detail = (failure + " " + failure.getCause()).replace('\n', ' ');
        }
        System.out.println(word + " " + number + " " + System.currentTimeMillis() + " " + detail);
    }

    private static void consume(String group, String namesrv, RPCHook signer) throws MQClientException {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group, signer);
        consumer.setNamesrvAddr(namesrv);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(TOPIC, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (MessageExt message : messages) {
                String number = new String(message.getBody()).substring(BODY_PREFIX.length());
                System.out.println("got " + group + " " + number + " " + System.currentTimeMillis());
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }
}
