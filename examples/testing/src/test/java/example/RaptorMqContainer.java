package example;

import com.github.dockerjava.api.command.InspectContainerResponse;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import org.testcontainers.DockerClientFactory;
import org.testcontainers.containers.ContainerLaunchException;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.containers.wait.strategy.Wait;
import org.testcontainers.images.builder.Transferable;
import org.testcontainers.utility.DockerImageName;

/**
 * A RaptorMQ server in a container, for clients that connect through its mapped ports.
 *
 * <pre>
 * &#64;Container
 * static final RaptorMqContainer raptorMq = new RaptorMqContainer("raptormq:latest").withTopic("Orders");
 * </pre>
 */
public final class RaptorMqContainer extends GenericContainer<RaptorMqContainer> {
    private static final int NAME_SERVER_PORT = 9876;
    private static final int BROKER_PORT = 10911;
    private static final int GRPC_PORT = 8081;
    private static final String SCRIPT = "/tmp/start.sh";

    private final List<List<String>> topics = new ArrayList<>();

    public RaptorMqContainer(String image) {
        super(DockerImageName.parse(image));
        withExposedPorts(NAME_SERVER_PORT, BROKER_PORT, GRPC_PORT);

        // Commands in the container get the Docker host's name from the name server too, and may be unable to resolve it.
        withExtraHost(DockerClientFactory.instance().dockerHostIpAddress(), "127.0.0.1");

        // The server needs its mapped port, which Docker picks at the container's start. So the container waits for a script.
        withCommand("sh", "-c", "until [ -s " + SCRIPT + " ]; do sleep 0.01; done; . " + SCRIPT);

        // The server prints this line when it is ready for clients.
        waitingFor(Wait.forLogMessage("gRPC clients: endpoints=.*", 1));
    }

    /** Adds a topic. The options are those of {@code raptormq topic create}, such as {@code "--type", "fifo"}. */
    public RaptorMqContainer withTopic(String name, String... options) {
        var command = new ArrayList<>(List.of("raptormq", "topic", "create", name));
        command.addAll(List.of(options));
        topics.add(command);
        return this;
    }

    /** The name server's address, for remoting clients. */
    public String getNameServer() {
        return getHost() + ":" + getMappedPort(NAME_SERVER_PORT);
    }

    /** The proxy's address, for gRPC clients. */
    public String getGrpcEndpoint() {
        return getHost() + ":" + getMappedPort(GRPC_PORT);
    }

    @Override
    protected void containerIsStarting(InspectContainerResponse container) {
        // Remoting clients get the broker's address from the name server, so the broker must register its mapped port.
        // A broker listens on the port that it registers. Docker still delivers to BROKER_PORT, so nc forwards from there.
        // With -q 0, the broker notices when a client disconnects.
        // gRPC clients need none of this, because they keep the address that they connected to.
        String script = """
                echo listenPort=%1$s > /tmp/broker.conf
                busybox nc -ll -p %2$s -e nc -q 0 127.0.0.1 %1$s &
                exec raptormq standalone --in-container --advertise %3$s --configFile /tmp/broker.conf
                """.formatted(getMappedPort(BROKER_PORT), BROKER_PORT, getHost());
        copyFileToContainer(Transferable.of(script), SCRIPT);
    }

    @Override
    protected void containerIsStarted(InspectContainerResponse container) {
        for (var command : topics) {
            run(command);
        }
    }

    private void run(List<String> command) {
        try {
            var result = execInContainer(command.toArray(String[]::new));
            if (result.getExitCode() != 0) {
                throw new ContainerLaunchException(String.join(" ", command) + " failed:\n" + result.getStderr());
            }
        } catch (IOException | InterruptedException error) {
            throw new ContainerLaunchException("Cannot run " + String.join(" ", command), error);
        }
    }
}
