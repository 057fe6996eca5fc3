import io.grpc.ManagedChannel;
import io.grpc.stub.StreamObserver;
import io.kubemq.sdk.grpc.Kubemq.StreamQueueMessagesRequest;
import io.kubemq.sdk.grpc.Kubemq.StreamQueueMessagesResponse;
import io.kubemq.sdk.grpc.kubemqGrpc;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** The stream that receives and settles one message. A timeout or a broken stream becomes an error response. */
final class Transaction implements StreamObserver<StreamQueueMessagesResponse>, AutoCloseable {
    /** Holds at most one response for each request, and the reason why the stream ended. */
    private final BlockingQueue<StreamQueueMessagesResponse> responses = new LinkedBlockingQueue<>();
    private final StreamObserver<StreamQueueMessagesRequest> requests;

    Transaction(ManagedChannel connection) {
        requests = kubemqGrpc.newStub(connection).streamQueueMessage(this);
    }

    StreamQueueMessagesResponse call(StreamQueueMessagesRequest.Builder request) throws InterruptedException {
        requests.onNext(request.build());

        var response = responses.poll(request.getWaitTimeSeconds() + Cluster.CALL_TIMEOUT_SECONDS, TimeUnit.SECONDS);
        return response != null ? response : failure("the node does not respond");
    }

    private static StreamQueueMessagesResponse failure(String reason) {
        return StreamQueueMessagesResponse.newBuilder().setIsError(true).setError(reason).build();
    }

    @Override
    public void onNext(StreamQueueMessagesResponse response) {
        responses.add(response);
    }

    @Override
    public void onError(Throwable error) {
        responses.add(failure(error.toString()));
    }

    @Override
    public void onCompleted() {
        responses.add(failure("the node ended the stream"));
    }

    @Override
    public void close() {
        requests.onCompleted();
    }
}
