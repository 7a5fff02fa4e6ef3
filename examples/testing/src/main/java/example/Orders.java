package example;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.stereotype.Component;

/** Sends and receives with the remoting client, through RocketMQ's Spring Boot starter. */
@Component
@RocketMQMessageListener(topic = Orders.TOPIC, consumerGroup = "orders")
public class Orders implements RocketMQListener<String> {
    static final String TOPIC = "Orders";

    private final BlockingQueue<String> received = new LinkedBlockingQueue<>();
    private final RocketMQTemplate template;

    Orders(RocketMQTemplate template) {
        this.template = template;
    }

    public void send(String order) {
        template.syncSend(TOPIC, order);
    }

    @Override
    public void onMessage(String order) {
        received.add(order);
    }

    /** Waits for the next order. Returns null if none arrives. */
    public String receive() throws InterruptedException {
        return received.poll(30, TimeUnit.SECONDS);
    }
}
