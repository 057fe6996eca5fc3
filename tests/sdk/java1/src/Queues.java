import static java.util.Map.entry;

import io.kubemq.sdk.grpc.Kubemq.PingResult;
import io.kubemq.sdk.queue.Message;
import io.kubemq.sdk.queue.Queue;
import io.kubemq.sdk.queue.ReceiveMessagesResponse;
import io.kubemq.sdk.queue.SendMessageResult;
import io.kubemq.sdk.queue.Transaction;
import io.kubemq.sdk.queue.TransactionMessagesResponse;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;

/** Scenarios for queues and reconnection. */
final class Queues {
    static final Map<String, Main.Scenario> SCENARIOS = Map.ofEntries(
        entry("ping", Queues::ping),
        entry("send_receive", Queues::sendReceive),
        entry("send_batch", Queues::sendBatch),
        entry("send_refused", Queues::sendRefused),
        entry("receive_empty", Queues::receiveEmpty),
        entry("peek", Queues::peek),
        entry("ack_all", Queues::ackAll),
        entry("delay", Queues::delay),
        entry("expiration", Queues::expiration),
        entry("duplicate_client_ids", Queues::duplicateClientIds),
        entry("concurrent_receivers", Queues::concurrentReceivers),
        entry("stream_ack", Queues::streamAck),
        entry("stream_reject", Queues::streamReject),
        entry("stream_extend_visibility", Queues::streamExtendVisibility),
        entry("stream_visibility", Queues::streamVisibility),
        entry("stream_resend", Queues::streamResend),
        entry("stream_resend_new", Queues::streamResendNew),
        entry("stream_dead_letter", Queues::streamDeadLetter),
        entry("stream_disconnect", Queues::streamDisconnect),
        entry("stream_empty", Queues::streamEmpty),
        entry("reconnect", world -> reconnect(world, "kill")),
        entry("reconnect_stream", world -> reconnectStream(world, "kill")),
        entry("restart", world -> reconnect(world, "stop")),
        entry("restart_stream", world -> reconnectStream(world, "stop")));

    private Queues() {}

    private static void ping(World w) throws Exception {
        PingResult info = w.queue().Ping();
        World.check(!info.getHost().isEmpty() && !info.getVersion().isEmpty(), info);
        World.check(info.getServerStartTime() > 0 && info.getServerUpTimeSeconds() >= 0, info);
    }

    private static void sendReceive(World w) throws Exception {
        Queue queue = w.queue();
        SendMessageResult result = queue.SendQueueMessage(World.message("body"));
        World.check(!result.getIsError() && !result.getMessageID().isEmpty() && result.getSentAt() > 0, result.getError());
        Message message = World.takes(queue, List.of("body")).get(0);
        // Tags are not checked: the SDK accepts them but does not send them.
        World.same(message.getMetadata(), "metadata");
        World.same(message.getMessageID(), result.getMessageID());
        World.same(message.getQueueMessageAttributes().getSequence(), 1L);
        World.same(message.getQueueMessageAttributes().getReceiveCount(), 1);
        World.empty(queue);
    }

    private static void sendBatch(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, World.texts(1, 10));
        World.takes(queue, World.texts(1, 10));
    }

    private static void sendRefused(World w) throws Exception {
        SendMessageResult result = w.queue().SendQueueMessage(new Message(new byte[0], "", "", Map.of("key", "value")));
        World.check(result.getIsError() && result.getError().startsWith("Error 110:"), result.getError());
    }

    private static void receiveEmpty(World w) throws Exception {
        Queue queue = w.queue();
        long started = System.currentTimeMillis();
        World.empty(queue);
        World.check(System.currentTimeMillis() - started > 900, "returned before the wait time elapsed");
    }

    private static void peek(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, World.texts(1, 5));
        for (int time = 0; time < 2; time++) {
            ReceiveMessagesResponse response = queue.PeekQueueMessage(3, 5);
            World.same(World.bodies(World.list(response)), World.texts(1, 3));
        }
        World.takes(queue, World.texts(1, 5));
    }

    private static void ackAll(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, World.texts(1, 7));
        queue.setWaitTimeSecondsQueueMessages(1);
        World.same(queue.AckAllQueueMessages().getAffectedMessages(), 7L);
        World.empty(queue);
    }

    private static void delay(World w) throws Exception {
        Queue queue = w.queue();
        long started = System.currentTimeMillis();
        SendMessageResult result = queue.SendQueueMessage(World.message("late").setDelay(2));
        World.check(!result.getIsError() && result.getDelayedTo() > 0, result.getError());
        World.takes(queue, List.of("late"));
        World.check(System.currentTimeMillis() - started > 1980, "delivered before the delay elapsed");
    }

    private static void expiration(World w) throws Exception {
        Queue queue = w.queue();
        SendMessageResult result = queue.SendQueueMessage(World.message("old").setExpiration(1));
        World.check(!result.getIsError() && result.getExpirationAt() > 0, result.getError());
        Thread.sleep(2000);
        queue.setWaitTimeSecondsQueueMessages(1);
        ReceiveMessagesResponse response = queue.ReceiveQueueMessages(1, 1);
        World.same(World.bodies(World.list(response)), List.of());
        World.same(response.getMessagesExpired(), 1);
    }

    private static void duplicateClientIds(World w) throws Exception {
        Queue first = w.queue(w.channel, "same", 10);
        Queue second = w.queue(w.channel, "same", 10);
        w.fill(first, World.texts(1, 2));
        w.fill(second, World.texts(3, 4));
        Transaction held = receives(first, "1");
        World.takes(second, World.texts(2, 3));
        World.takes(first, List.of("4"));
        second.shutdown();
        settle(held, held::AckMessage);
        World.empty(first);
    }

    private static void concurrentReceivers(World w) throws Exception {
        w.fill(w.queue(), World.texts(1, 200));
        // A receive can come back empty during a failover, so an incomplete round is repeated.
        List<String> found = new ArrayList<>();
        for (int round = 0; round < 10 && found.size() < 200; round++) {
            CompletableFuture<List<String>> first = CompletableFuture.supplyAsync(() -> drain(w, "one"));
            CompletableFuture<List<String>> second = CompletableFuture.supplyAsync(() -> drain(w, "two"));
            found.addAll(first.get());
            found.addAll(second.get());
        }
        World.same(found.stream().sorted().toList(), World.texts(1, 200).stream().sorted().toList());
    }

    private static List<String> drain(World w, String client) {
        List<String> found = new ArrayList<>();
        try {
            Queue queue = w.queue(w.channel, client, 1);
            for (List<Message> messages; !(messages = World.take(queue, 7, 1)).isEmpty(); ) {
                found.addAll(World.bodies(messages));
            }
        } catch (Exception error) {
            found.add(error.toString());
        }
        return found;
    }

    /** Receives one message over the legacy stream. */
    private static Transaction receives(Queue queue, String body) throws Exception {
        return receives(queue.CreateTransaction(), body, 30);
    }

    private static Transaction receives(Transaction transaction, String body, int visibility) throws Exception {
        TransactionMessagesResponse response = transaction.Receive(visibility, 10);
        World.check(!response.getIsError(), response.getError());
        World.same(new String(response.getMessage().getBody()), body);
        return transaction;
    }

    /** Settles the message and waits for the server to close the stream. */
    private static void settle(Transaction transaction, Callable<TransactionMessagesResponse> how) throws Exception {
        try {
            TransactionMessagesResponse response = how.call();
            World.check(!response.getIsError(), response.getError());
        } catch (IOException lost) {
            // The SDK loses the response if the stream closes right after it.
        }
        ends(transaction);
    }

    private static void ends(Transaction transaction) throws Exception {
        World.until("the end of the stream", () -> {
            try {
                return transaction.getCurrentHandledMessage() == null;
            } catch (NullPointerException none) {
                return true;
            }
        });
    }

    private static int count(Transaction transaction) {
        return transaction.getCurrentHandledMessage().getAttributes().getReceiveCount();
    }

    private static void streamAck(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, World.texts(1, 5));
        for (String body : World.texts(1, 5)) {
            Transaction transaction = receives(queue, body);
            settle(transaction, transaction::AckMessage);
        }
        World.empty(queue);
    }

    private static void streamReject(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, List.of("1"));
        Transaction first = receives(queue, "1");
        settle(first, first::RejectMessage);
        Transaction second = receives(queue, "1");
        World.same(count(second), 2);
        settle(second, second::AckMessage);
        World.empty(queue);
    }

    private static void streamExtendVisibility(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, List.of("1"));
        Transaction transaction = receives(queue.CreateTransaction(), "1", 3);
        TransactionMessagesResponse response = transaction.ExtendVisibility(30);
        World.check(!response.getIsError(), response.getError());
        Thread.sleep(4000);
        settle(transaction, transaction::AckMessage);
        World.empty(queue);
    }

    private static void streamVisibility(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, List.of("1"));
        Transaction transaction = receives(queue.CreateTransaction(), "1", 1);
        ends(transaction);
        World.check(transaction.getExpirationStatus(), "the SDK was not notified that the visibility timeout expired");
        // The same object can receive a message in a new transaction only after its stream has also closed.
        Transaction second = receives(w.queue(), "1");
        World.same(count(second), 2);
        settle(second, second::AckMessage);
        World.empty(queue);
    }

    private static void streamResend(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, List.of("1"));
        Transaction transaction = receives(queue, "1");
        settle(transaction, () -> transaction.ReSend(w.channel + ".other"));
        Message message = World.takes(w.queue(w.channel + ".other", "java1", 10), List.of("1")).get(0);
        World.same(message.getQueueMessageAttributes().getReceiveCount(), 1);
        World.empty(queue);
    }

    private static void streamResendNew(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, List.of("1"));
        Transaction transaction = receives(queue, "1");
        Message replacement = World.message("2").setQueue(w.channel + ".other").setClientID("java1");
        settle(transaction, () -> transaction.Modify(replacement));
        World.takes(w.queue(w.channel + ".other", "java1", 10), List.of("2"));
        World.empty(queue);
    }

    private static void streamDeadLetter(World w) throws Exception {
        Queue queue = w.queue();
        String dead = w.channel + ".dead";
        Message message = World.message("1").setMaxReciveCount(3).setMaxReciveQueue(dead);
        World.check(!queue.SendQueueMessage(message).getIsError(), "not sent");
        for (int count = 1; count <= 3; count++) {
            Transaction transaction = receives(queue, "1");
            World.same(count(transaction), count);
            settle(transaction, transaction::RejectMessage);
        }
        Message letter = World.takes(w.queue(dead, "java1", 10), List.of("1")).get(0);
        World.check(letter.getQueueMessageAttributes().getReRouted(), letter.getQueueMessageAttributes());
        World.same(letter.getQueueMessageAttributes().getReRoutedFromQueue(), w.channel);
        World.empty(queue);
    }

    private static void streamDisconnect(World w) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, List.of("1"));
        // Closing a client of this SDK does not close its streams, so kill a child process instead.
        String java = System.getProperty("java.home") + "/bin/java";
        ProcessBuilder command = new ProcessBuilder(java, "-cp", System.getProperty("java.class.path"), "Hold", w.address(), w.channel);
        Process child = command.redirectError(ProcessBuilder.Redirect.DISCARD).start();
        try (BufferedReader output = new BufferedReader(new InputStreamReader(child.getInputStream()))) {
            World.same(output.readLine(), "held");
        } finally {
            child.destroyForcibly();
        }
        World.takes(queue, List.of("1"));
    }

    private static void streamEmpty(World w) throws Exception {
        Queue queue = w.queue();
        Transaction first = queue.CreateTransaction();
        long started = System.currentTimeMillis();
        AtomicReference<Throwable> failure = new AtomicReference<>();
        Thread receiver = new Thread(() -> {
            try {
                TransactionMessagesResponse response = first.Receive(30, 1);
                World.check(response.getIsError() && response.getError().startsWith("Error 138:"), response.getError());
            } catch (IOException lost) {
                // The SDK loses the response if the stream closes right after it.
            } catch (Throwable other) {
                failure.set(other);
            }
        });
        receiver.setDaemon(true);
        receiver.start();
        receiver.join(10_000);
        World.check(failure.get() == null, failure.get());
        World.check(System.currentTimeMillis() - started > 900, "returned before the wait time elapsed");
        ends(first);
        // For the same reason the SDK may block forever: its stream-close handler clears the response without holding
        // the lock. The transaction object is unusable after that.
        Transaction transaction = receiver.isAlive() ? queue.CreateTransaction() : first;
        w.fill(queue, List.of("1"));
        receives(transaction, "1", 30);
        settle(transaction, transaction::AckMessage);
    }

    static void connected(Queue queue) throws Exception {
        World.until("the connection", () -> {
            try {
                return queue.Ping() != null;
            } catch (io.grpc.StatusRuntimeException gone) {
                return false;
            }
        });
    }

    private static void reconnect(World w, String how) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, World.texts(1, 3));
        World.takes(queue, List.of("1"));
        Main.restartServer(how);
        connected(queue);
        w.fill(queue, List.of("4"));
        World.takes(queue, World.texts(2, 4));
        World.empty(queue);
    }

    private static void reconnectStream(World w, String how) throws Exception {
        Queue queue = w.queue();
        w.fill(queue, World.texts(1, 2));
        Transaction transaction = receives(queue, "1");
        settle(transaction, transaction::AckMessage);
        receives(transaction, "2", 30);
        Main.restartServer(how);
        ends(transaction);
        connected(queue);
        // This object holds on to its broken stream and never opens another.
        Transaction second = receives(w.queue(), "2");
        settle(second, second::AckMessage);
        World.empty(queue);
    }
}
