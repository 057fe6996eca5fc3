package main

import (
	"context"
	"log"
	"strconv"
	"sync/atomic"
	"time"

	pb "github.com/kubemq-io/protobuf/go"
	"github.com/nats-io/nats.go"
)

const requestTimeout = 10 * time.Second

// requests keeps -in-flight requests open, from one connection to a responder on another.
func requests(m *meter) {
	connect := forSystem(map[string]func(body []byte) func(){"kubemq": kubeMQRequests, "nats": natsRequests})
	call := connect(randomBody())

	for range *inFlight {
		repeat(func() {
			call()
			m.messages.Add(1)
		})
	}
}

func kubeMQRequests(body []byte) (call func()) {
	startKubeMQResponder(body)

	caller := dialKubeMQ()
	var lastID atomic.Int64
	return func() {
		request := &pb.Request{RequestID: strconv.FormatInt(lastID.Add(1), 10), RequestTypeData: pb.Request_Query,
			ClientID: "caller", Channel: *queue, Body: body, Timeout: int32(requestTimeout.Milliseconds())}
		if response := checked(caller.SendRequest(context.Background(), request)); !response.Executed {
			log.Fatal(response.Error)
		}
	}
}

// Each response is a unary call, so each request in flight needs a goroutine.
func startKubeMQResponder(body []byte) {
	ctx := context.Background()
	responder := dialKubeMQ()
	subscribe := &pb.Subscribe{SubscribeTypeData: pb.Subscribe_Queries, ClientID: "responder", Channel: *queue}
	subscription := checked(responder.SubscribeToRequests(ctx, subscribe))
	checked(subscription.Header())

	arrived := make(chan *pb.Request, *inFlight)
	repeat(func() { arrived <- checked(subscription.Recv()) })
	for range *inFlight {
		repeat(func() {
			request := <-arrived
			checked(responder.SendResponse(ctx, &pb.Response{ClientID: "responder", RequestID: request.RequestID,
				ReplyChannel: request.ReplyChannel, Body: body, Executed: true}))
		})
	}
}

func natsRequests(body []byte) (call func()) {
	responder := checked(nats.Connect(*address))
	checked(responder.Subscribe(*queue, func(request *nats.Msg) { must(request.Respond(body)) }))
	must(responder.Flush())

	caller := checked(nats.Connect(*address))
	return func() { checked(caller.Request(*queue, body, requestTimeout)) }
}
