// producer CHANNEL sends each line of its input as a queue message and as a stored event.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/kubemq-io/kubemq-go"

	"examples/cluster"
)

const maxAttempts = 30

type producer struct {
	channel string
	client  *kubemq.Client
	close   context.CancelFunc
}

func (p *producer) useNextNode() {
	// The client closes when its context is canceled. It dials in the background, so only bad options fail here.
	ctx, cancel := context.WithCancel(context.Background())
	client, err := kubemq.NewClient(ctx, kubemq.WithAddress(cluster.NextNode()), kubemq.WithClientId("go-producer"))
	if err != nil {
		log.Fatal(err)
	}

	p.client = client
	p.close = cancel
}

func (p *producer) sendOnce(order string) error {
	ctx, cancel := context.WithTimeout(context.Background(), cluster.CallTimeout)
	defer cancel()

	// Every attempt has the same id, by which a duplicate is recognized.
	queued, err := p.client.NewQueueMessage().SetChannel(p.channel).SetId(order).SetBody([]byte(order)).Send(ctx)
	if err != nil {
		return err
	}
	if queued.IsError {
		return errors.New(queued.Error)
	}

	stored, err := p.client.NewEventStore().SetChannel(p.channel).SetId(order).SetBody([]byte(order)).Send(ctx)
	if err != nil {
		return err
	}
	return stored.Err
}

func (p *producer) send(order string) error {
	for range maxAttempts {
		err := p.sendOnce(order)
		if err == nil {
			return nil
		}
		log.Println("send failed:", err)

		p.close()
		time.Sleep(cluster.RetryBackoff)
		p.useNextNode()
	}

	return fmt.Errorf("%s may not be stored; check the cluster and send it again", order)
}

func main() {
	p := producer{channel: os.Args[1]}
	p.useNextNode()

	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		order := lines.Text()
		if order == "" {
			continue
		}

		if err := p.send(order); err != nil {
			log.Fatal(err)
		}
		fmt.Println("sent", order)
	}

	p.close()
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
}
