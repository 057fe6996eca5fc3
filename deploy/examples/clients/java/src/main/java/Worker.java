import io.grpc.ManagedChannel;
import io.kubemq.sdk.grpc.Kubemq.StreamQueueMessagesRequest;
import io.kubemq.sdk.grpc.Kubemq.StreamRequestType;
import java.io.IOException;

/** Worker CHANNEL: handles each message of a queue, and then acknowledges it. */
final class Worker {
    /** This must exceed the longest job. */
    private static final int VISIBILITY_TIMEOUT_SECONDS = 30;
    private static final int POLL_WAIT_SECONDS = 2;
    private static final String QUEUE_IS_EMPTY = "Error 138";

    /** Your work goes here. It may run twice for one order. */
    private static void handle(String order) throws Exception {
        Thread.sleep(100);
        System.out.println("handled " + order);
    }

    private static StreamRequestType tryToHandle(String order) {
        try {
            handle(order);
            return StreamRequestType.AckMessage;
        } catch (Exception error) {
            System.err.println("handler failed: " + error);
            return StreamRequestType.RejectMessage;
        }
    }

    private static void workOnce(Transaction transaction, String channel) throws Exception {
        var request = StreamQueueMessagesRequest.newBuilder().setClientID("java-worker").setChannel(channel);

        var received = transaction.call(request.clone()
                .setStreamRequestTypeData(StreamRequestType.ReceiveMessage)
                .setVisibilitySeconds(VISIBILITY_TIMEOUT_SECONDS)
                .setWaitTimeSeconds(POLL_WAIT_SECONDS));
        if (received.getError().contains(QUEUE_IS_EMPTY)) {
            return;
        }
        if (received.getIsError()) {
            throw new IOException(received.getError());
        }

        var message = received.getMessage();
        var settlement = tryToHandle(message.getBody().toStringUtf8());

        // The broker responds after it has applied the ack.
        var settled = transaction.call(request
                .setStreamRequestTypeData(settlement)
                .setRefSequence(message.getAttributes().getSequence()));
        if (settled.getIsError()) {
            throw new IOException(settled.getError());
        }
    }

    private static void work(ManagedChannel connection, String channel) throws Exception {
        while (!Cluster.stopping) {
            try (var transaction = new Transaction(connection)) {
                workOnce(transaction, channel);
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        Cluster.runUntilStopped(connection -> work(connection, arguments[0]), () -> {});
    }
}
