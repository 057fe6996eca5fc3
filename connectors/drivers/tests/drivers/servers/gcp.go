// Runs an in-memory server of Google's Go clients: `gcp pubsub PORT` or `gcp bigtable PORT`. Pub/Sub starts with one
// topic and one subscription.
package main

import (
	"context"
	"log"
	"os"

	"cloud.google.com/go/bigtable/bttest"
	pb "cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"cloud.google.com/go/pubsub/v2/pstest"
)

func check(_ any, err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	address := "127.0.0.1:" + os.Args[2]
	if os.Args[1] == "bigtable" {
		check(bttest.NewServer(address))
		select {}
	}
	server, topic := &pstest.NewServerWithAddress(address).GServer, "projects/shop/topics/orders"
	check(server.CreateTopic(context.Background(), &pb.Topic{Name: topic}))
	subscription := &pb.Subscription{Name: "projects/shop/subscriptions/orders", Topic: topic, AckDeadlineSeconds: 10}
	check(server.CreateSubscription(context.Background(), subscription))
	select {}
}
