package example;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.UUID;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;

@SpringBootTest
@DirtiesContext // Closes the application's clients before their server stops.
class ShopExtensionTest {
    @RegisterExtension
    static final RaptorMqExtension raptorMq = new RaptorMqExtension().withTopic("Orders").withTopic("Payments");

    @DynamicPropertySource
    static void addresses(DynamicPropertyRegistry properties) {
        properties.add("rocketmq.name-server", raptorMq::getNameServer);
        properties.add("shop.grpc-endpoint", raptorMq::getGrpcEndpoint);
    }

    @Test
    void receivesAnOrderOverRemoting(@Autowired Orders orders) throws Exception {
        String order = "order " + UUID.randomUUID();
        orders.send(order);

        assertEquals(order, orders.receive());
    }

    @Test
    void receivesAPaymentOverGrpc(@Autowired Payments payments) throws Exception {
        String payment = "payment " + UUID.randomUUID();
        payments.send(payment);

        assertEquals(payment, payments.receive());
    }
}
