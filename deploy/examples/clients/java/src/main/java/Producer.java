import com.google.protobuf.ByteString;
import io.grpc.ManagedChannel;
import io.grpc.StatusRuntimeException;
import io.kubemq.sdk.grpc.Kubemq.Event;
import io.kubemq.sdk.grpc.Kubemq.QueueMessage;
import io.kubemq.sdk.grpc.kubemqGrpc;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Scanner;
import java.util.concurrent.TimeUnit;

/** Producer CHANNEL: sends each line of its input as a queue message and as a stored event. */
final class Producer {
    private static final String CLIENT_ID = "java-producer";
    private static final int MAX_ATTEMPTS = 30;

    private static ManagedChannel connection = Cluster.connectToNextNode();

    private static void sendOnce(String channel, String order) throws IOException {
        var body = ByteString.copyFromUtf8(order);
        var client = kubemqGrpc.newBlockingStub(connection)
                .withDeadlineAfter(Cluster.CALL_TIMEOUT_SECONDS, TimeUnit.SECONDS);

        // Every attempt has the same id, by which a duplicate is recognized.
        var queued = client.sendQueueMessage(QueueMessage.newBuilder()
                .setClientID(CLIENT_ID).setChannel(channel).setMessageID(order).setBody(body).build());
        if (queued.getIsError()) {
            throw new IOException(queued.getError());
        }

        var stored = client.sendEvent(Event.newBuilder()
                .setClientID(CLIENT_ID).setChannel(channel).setEventID(order).setBody(body).setStore(true).build());
        if (!stored.getSent()) {
            throw new IOException(stored.getError());
        }
    }

    private static void send(String channel, String order) throws IOException, InterruptedException {
        for (int attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
            try {
                sendOnce(channel, order);
                return;
            } catch (IOException | StatusRuntimeException error) {
                System.err.println("send failed: " + error);
            }

            connection.shutdownNow();
            Thread.sleep(Cluster.RETRY_BACKOFF_MILLIS);
            connection = Cluster.connectToNextNode();
        }

        throw new IOException(order + " may not be stored; check the cluster and send it again");
    }

    public static void main(String[] arguments) throws Exception {
        var lines = new Scanner(System.in, StandardCharsets.UTF_8);

        while (lines.hasNextLine()) {
            String order = lines.nextLine();
            if (!order.isEmpty()) {
                send(arguments[0], order);
                System.out.println("sent " + order);
            }
        }

        connection.shutdownNow();
    }
}
