import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import java.util.concurrent.TimeUnit;

/**
 * Chooses nodes in turn, and tells a program when to stop.
 *
 * <p>The programs use the gRPC stubs in the SDK's jar. The SDK's own classes set no deadline and no keepalive, and its
 * Transaction waits forever if the stream breaks.
 */
final class Cluster {
    static final int CALL_TIMEOUT_SECONDS = 5;
    static final int RETRY_BACKOFF_MILLIS = 1000;

    private static final int KEEPALIVE_INTERVAL_SECONDS = 10;
    private static final int SHUTDOWN_TIMEOUT_MILLIS = 30_000;
    private static final String[] ADDRESSES = System.getenv()
            .getOrDefault("KUBEMQ_ADDRESSES", "localhost:50000,localhost:50001,localhost:50002")
            .split(",");

    static volatile boolean stopping;
    private static int next;

    interface Session {
        void run(ManagedChannel connection) throws Exception;
    }

    private Cluster() {}

    static ManagedChannel connectToNextNode() {
        String address = ADDRESSES[next];
        next = (next + 1) % ADDRESSES.length;
        System.err.println("connecting to " + address);

        return ManagedChannelBuilder.forTarget(address)
                .usePlaintext()
                .keepAliveTime(KEEPALIVE_INTERVAL_SECONDS, TimeUnit.SECONDS)
                .keepAliveTimeout(CALL_TIMEOUT_SECONDS, TimeUnit.SECONDS)
                .build();
    }

    /** Calls the session with one node after another. SIGINT or SIGTERM calls onStop, and waits for the session. */
    static void runUntilStopped(Session session, Runnable onStop) throws InterruptedException {
        Thread main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(main, onStop)));

        while (!stopping) {
            ManagedChannel connection = connectToNextNode();
            try {
                session.run(connection);
            } catch (Exception error) {
                System.err.println("session ended: " + error);
            }

            connection.shutdownNow();
            Thread.sleep(RETRY_BACKOFF_MILLIS);
        }
    }

    private static void stop(Thread main, Runnable onStop) {
        stopping = true;
        onStop.run();

        try {
            main.join(SHUTDOWN_TIMEOUT_MILLIS);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
    }
}
