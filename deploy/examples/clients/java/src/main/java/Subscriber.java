import io.grpc.Context;
import io.grpc.ManagedChannel;
import io.kubemq.sdk.grpc.Kubemq.Empty;
import io.kubemq.sdk.grpc.Kubemq.Subscribe;
import io.kubemq.sdk.grpc.kubemqGrpc;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.concurrent.TimeUnit;

/** Subscriber CHANNEL FILE: handles stored events in order, and keeps the last handled sequence in FILE. */
final class Subscriber {
    /** Canceling it ends the wait for the next event. */
    private static final Context.CancellableContext RUNNING = Context.ROOT.withCancellation();

    /** Your work goes here. It may run twice for one order. */
    private static void handle(String order) throws Exception {
        Thread.sleep(100);
        System.out.println("handled " + order);
    }

    private static long loadCheckpoint(Path file) throws IOException {
        return Files.exists(file) ? Long.parseLong(Files.readString(file).strip()) : 0;
    }

    private static void saveCheckpoint(Path file, long sequence) throws IOException {
        Path temporary = Files.writeString(Path.of(file + ".new"), Long.toString(sequence));
        Files.move(temporary, file, StandardCopyOption.ATOMIC_MOVE);
    }

    private static void subscribe(ManagedChannel connection, String channel, Path checkpoint) throws Exception {
        // The keepalive does not cover a node that is already frozen when the client connects.
        var client = kubemqGrpc.newBlockingStub(connection);
        client.withDeadlineAfter(Cluster.CALL_TIMEOUT_SECONDS, TimeUnit.SECONDS).ping(Empty.getDefaultInstance());

        var request = Subscribe.newBuilder()
                .setClientID("java-subscriber")
                .setChannel(channel)
                .setSubscribeTypeData(Subscribe.SubscribeType.EventsStore)
                .setEventsStoreTypeData(Subscribe.EventsStoreType.StartAtSequence)
                .setEventsStoreTypeValue(loadCheckpoint(checkpoint) + 1)
                .build();
        var events = RUNNING.call(() -> client.subscribeToEvents(request));

        while (!Cluster.stopping && events.hasNext()) {
            var event = events.next();
            handle(event.getBody().toStringUtf8());
            saveCheckpoint(checkpoint, event.getSequence());
        }
    }

    public static void main(String[] arguments) throws Exception {
        Path checkpoint = Path.of(arguments[1]);
        Cluster.runUntilStopped(connection -> subscribe(connection, arguments[0], checkpoint), () -> RUNNING.cancel(null));
    }
}
