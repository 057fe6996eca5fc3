package main

import (
	"context"
	"crypto/rand"
	"errors"
	"sync/atomic"

	pb "github.com/kubemq-io/protobuf/go"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"kubemq-tests/soak/harness"
)

const (
	receiveBatchSize = 1000
	// A poll waits this long for a full batch.
	pollMilliseconds           = 20
	requestTimeoutMilliseconds = 60_000
)

func (c *cluster) dialGRPC() *grpc.ClientConn {
	transport := insecure.NewCredentials()
	if c.TLS != nil {
		transport = credentials.NewTLS(c.TLS)
	}

	return harness.Must(grpc.NewClient(harness.Address(c.GRPCPort), grpc.WithTransportCredentials(transport), grpc.WithNoProxy()))
}

func (t *trial) client() pb.KubemqClient {
	return pb.NewKubemqClient(t.connection)
}

// call returns the context of a gRPC call.
func (t *trial) call() context.Context {
	if t.userToken == "" {
		return t.ctx
	}
	return metadata.AppendToOutgoingContext(t.ctx, "authorization", t.userToken)
}

// fill sends all messages to a queue.
func (t *trial) fill(queue string, policy *pb.QueueMessagePolicy) {
	t.eachBatch(func(bodies [][]byte) {
		request := &pb.QueueMessagesBatchRequest{}
		for _, body := range bodies {
			request.Messages = append(request.Messages, &pb.QueueMessage{ClientID: user, Channel: queue, Body: body, Policy: policy})
		}

		response := harness.Must(t.client().SendQueueMessagesBatch(t.call(), request))
		require(!response.HaveErrors, response)
	})
}

// consume receives the messages of a queue until the trial ends, and settles them in this way.
func (t *trial) consume(queue string, settle pb.QueuesDownstreamRequestType, received func(*pb.QueueMessage)) {
	stream := harness.Must(t.client().QueuesDownstream(t.call()))
	poll := &pb.QueuesDownstreamRequest{
		RequestTypeData: pb.QueuesDownstreamRequestType_Get,
		RequestID:       "poll", ClientID: user, Channel: queue, MaxItems: receiveBatchSize, WaitTimeout: pollMilliseconds,
	}
	harness.Check(stream.Send(poll))

	t.repeat(func() error {
		response, err := stream.Recv()
		if err != nil || response.RefRequestId != poll.RequestID {
			return err
		}

		require(!response.IsError, response)
		if len(response.Messages) == 0 {
			return stream.Send(poll)
		}

		settlement := &pb.QueuesDownstreamRequest{RequestTypeData: settle, ClientID: user, RefTransactionId: response.TransactionId}
		err = errors.Join(stream.Send(settlement), stream.Send(poll))
		for _, message := range response.Messages {
			received(message)
		}
		return err
	})
}

// drain receives and acknowledges all messages of a queue.
func (t *trial) drain(queue string) {
	for range 2 {
		t.consume(queue, pb.QueuesDownstreamRequestType_AckAll, func(message *pb.QueueMessage) { t.arrive(message.Body) })
	}

	t.waitForAll()
	t.waitForLength(queue, 0)
}

// waitForLength waits until a queue holds this many messages, including those in flight.
func (t *trial) waitForLength(queue string, length int) {
	waitUntil("the length of "+queue, func() bool {
		queues := harness.Must(t.client().QueuesInfo(t.call(), &pb.QueuesInfoRequest{QueueName: queue})).Info.Queues
		return len(queues) == 1 && queues[0].Messages == int64(length)
	})
}

// publish sends all messages as events, and waits until those to store are stored.
func (t *trial) publish(send func(func(body []byte)), isStored bool) {
	stream := harness.Must(t.client().SendEventsStream(t.call()))
	go send(func(body []byte) {
		harness.Check(stream.Send(&pb.Event{ClientID: user, Channel: t.channel, Body: body, Store: isStored}))
	})

	if isStored {
		for range t.bodies {
			result := harness.Must(stream.Recv())
			require(result.Sent, result)
		}
	}
}

// store stores all messages as events.
func (t *trial) store() {
	t.publish(func(send func([]byte)) { inParallel(1, t.bodies, send) }, true)
}

// subscribe receives events until the trial ends.
func (t *trial) subscribe(request *pb.Subscribe, received func(body []byte)) {
	request.ClientID = user
	request.Channel = t.channel
	stream := harness.Must(t.client().SubscribeToEvents(t.call(), request))

	t.repeat(func() error {
		event, err := stream.Recv()
		if err == nil {
			received(event.Body)
		}
		return err
	})
}

// replay receives all stored events.
func (t *trial) replay() {
	t.subscribe(&pb.Subscribe{SubscribeTypeData: pb.Subscribe_EventsStore, EventsStoreTypeData: pb.Subscribe_StartFromFirst}, t.arrive)
	t.waitForAll()
}

// awaitSubscriber sends events without a body until the subscriber that it starts gets one.
func (t *trial) awaitSubscriber(subscribe func(received func(body []byte))) {
	var isSubscribed atomic.Bool
	subscribe(func(body []byte) {
		isSubscribed.Store(true)
		if len(body) > 0 {
			t.arrive(body)
		}
	})

	waitUntil("the subscription", func() bool {
		harness.Must(t.client().SendEvent(t.call(), &pb.Event{ClientID: user, Channel: t.channel, Metadata: "probe"}))
		return isSubscribed.Load()
	})
}

// respond executes commands or queries until the trial ends. It returns once it gets them.
func (t *trial) respond(kind pb.Request_RequestType) {
	subscription := &pb.Subscribe{SubscribeTypeData: pb.Subscribe_Queries, ClientID: user, Channel: t.channel}
	if kind == pb.Request_Command {
		subscription.SubscribeTypeData = pb.Subscribe_Commands
	}
	stream := harness.Must(t.client().SubscribeToRequests(t.call(), subscription))

	t.repeat(func() error {
		request, err := stream.Recv()
		if err != nil {
			return err
		}

		if len(request.Body) > 0 {
			t.arrive(request.Body)
		}
		// The caller notices a lost response.
		go t.client().SendResponse(t.call(), &pb.Response{
			ClientID: user, RequestID: request.RequestID, ReplyChannel: request.ReplyChannel, Executed: true,
		})
		return nil
	})

	waitUntil("the responder", func() bool {
		probe := t.request(kind, nil)
		probe.Timeout = 100
		response, err := t.client().SendRequest(t.call(), probe)
		return err == nil && response.Executed
	})
}

func (t *trial) request(kind pb.Request_RequestType, body []byte) *pb.Request {
	return &pb.Request{
		RequestID: rand.Text(), RequestTypeData: kind, ClientID: user, Channel: t.channel, Metadata: "call", Body: body,
		Timeout: requestTimeoutMilliseconds,
	}
}
