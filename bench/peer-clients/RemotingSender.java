import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.RPCHook;

/** RocketMQ's remoting producer, for bench/production. */
public final class RemotingSender implements Senders.Sender {
    /**
     * A producer has two threads for automatic batches, even if it makes none, and they wake up twice in this time. With the
     * default of 10 ms, the idle producers of the other systems would take much of a core, and interrupt every send.
     */
    private static final int BATCH_DELAY_MILLIS = 2000;

    private final String topic;
    private final DefaultMQProducer producer;

    public static void main(String[] args) throws Exception {
        new Senders(RemotingSender::new).serve();
    }

    private RemotingSender(Senders.Target target) throws MQClientException {
        topic = target.topic();
        RPCHook signer = target.signs() ? new AclClientRPCHook(new SessionCredentials(target.user(), target.password())) : null;
        producer = new DefaultMQProducer("production", signer);
        producer.setNamesrvAddr(target.address());
        producer.setUseTLS(target.usesTls());
        producer.setMqClientApiTimeout(Senders.TIMEOUT_MILLIS);
        producer.setSendMsgTimeout(Senders.TIMEOUT_MILLIS);
        producer.setRetryTimesWhenSendFailed(0);
        producer.batchMaxDelayMs(BATCH_DELAY_MILLIS);
        producer.start();
    }

    @Override
    public void send(byte[] body) throws Exception {
        SendResult result = producer.send(new Message(topic, body));
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            throw new IllegalStateException(result.toString());
        }
    }

    @Override
    public void close() {
        producer.shutdown();
    }
}
