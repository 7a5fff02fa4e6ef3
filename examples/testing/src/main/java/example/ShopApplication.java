package example;

import org.springframework.boot.autoconfigure.SpringBootApplication;

/** The application under test. {@link Orders} uses the remoting client, and {@link Payments} the gRPC client. */
@SpringBootApplication
public class ShopApplication {}
