import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

/** The client finds the name server in the environment variable NAMESRV_ADDR. */
public class Secure {
    public static void main(String[] args) throws Exception {
        var hook = new AclClientRPCHook(new SessionCredentials("shop", System.getenv("APP_PASSWORD")));
        var producer = new DefaultMQProducer("shop", hook);
        producer.setUseTLS(true);
        producer.setMqClientApiTimeout(10_000);
        producer.setSendMsgTimeout(10_000);
        producer.start();
        try {
            System.out.println(producer.send(new Message("Orders", "two books".getBytes(UTF_8))).getSendStatus());
        } finally {
            producer.shutdown();
        }
    }
}
