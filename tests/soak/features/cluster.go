package main

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"kubemq-tests/soak/harness"
)

const (
	memoryLimit = 4096 * harness.MiB
	// The user of the clients. Commands and the API use `admin`.
	user = "bench"
)

var (
	password      = rand.Text()
	clusterSecret = rand.Text() + rand.Text()
)

// cluster is one plain node, or three with TLS and users.
type cluster struct {
	nodes harness.Cluster
	// Clients connect to this node, which was the leader when the cluster started.
	*node
	// It is empty on a plain node.
	userToken string

	connection *grpc.ClientConn
	web        *http.Client
}

type node struct {
	*harness.Node
	restPort, amqpPort int
}

func newNode(name string, isSecured bool) *node {
	n := &node{restPort: harness.ReservePort(), amqpPort: harness.ReservePort()}
	settings := []string{
		"rest.enable=true", fmt.Sprint("rest.port=", n.restPort), "amqp.enable=true", fmt.Sprint("amqp.port=", n.amqpPort),
		"connectors.secretsDir=" + harness.Directory,
	}
	if isSecured {
		settings = append(settings, "security.cert.filename=tls/server.pem", "security.key.filename=tls/server.key",
			"authentication.enable=true", "authentication.users=true", "AUTHENTICATION_ADMIN_PASSWORD="+password,
			"CLUSTER_SECRET="+clusterSecret)
	}

	n.Node = harness.NewNode(name, memoryLimit, settings...)
	if isSecured {
		n.TLS = trust(n.Node)
		n.AdminToken = "admin:" + password
	}
	return n
}

// trust creates the certificates of the run unless they exist, and returns what a client needs.
func trust(n *harness.Node) *tls.Config {
	authority := file("tls/ca.pem")
	if _, err := os.Stat(authority); err != nil {
		runProgram(n, "tls", "create", "--host", harness.Host)
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(harness.Must(os.ReadFile(authority)))
	return &tls.Config{RootCAs: roots}
}

func startCluster(isSecured bool) *cluster {
	if !isSecured {
		return connect(newNode("n1", false))
	}

	c := connect(newNode("n1", true), newNode("n2", true), newNode("n3", true))
	c.addUser()
	return c
}

// connect starts the nodes as a cluster, and connects to its leader.
func connect(members ...*node) *cluster {
	c := &cluster{}
	for _, member := range members {
		c.nodes = append(c.nodes, member.Node)
	}
	if len(members) > 1 {
		harness.Join(c.nodes...)
	}

	c.nodes.Start()
	c.node = members[slices.Index(c.nodes, c.nodes.Leader())]
	c.connection = c.dialGRPC()
	c.web = &http.Client{Timeout: waitTimeout, Transport: &http.Transport{TLSClientConfig: c.TLS, MaxIdleConnsPerHost: clients}}
	return c
}

// reconnect replaces the gRPC connection after a restart.
func (c *cluster) reconnect() {
	c.connection.Close()
	c.connection = c.dialGRPC()
}

func (c *cluster) addUser() {
	c.userToken = user + ":" + password

	c.run("users", "create", user, "--password", password)
	for _, kind := range []string{"queues", "events", "events_store", "commands", "queries", "exchanges"} {
		c.run("users", "grant", user, kind, ">", "read", "write")
	}
}

func (c *cluster) discard() {
	c.connection.Close()
	c.web.CloseIdleConnections()
	for _, n := range c.nodes {
		n.Discard()
	}
}

// cpuTime returns the CPU time of the nodes that are running.
func (c *cluster) cpuTime() (used time.Duration) {
	for _, n := range c.nodes {
		if n.IsRunning() {
			used += n.CPUTime()
		}
	}
	return used
}

// run runs a command of the command line against the cluster, and returns its CPU time.
func (c *cluster) run(arguments ...string) time.Duration {
	arguments = append(arguments, "--address", harness.Address(c.GRPCPort), "--management", harness.Address(c.HTTPPort))
	if c.TLS != nil {
		arguments = append(arguments, "--ca", "tls/ca.pem", "--token", c.AdminToken)
	}

	return runProgram(c.Node, arguments...)
}

// runProgram runs kubemq with its standard output in a file, and returns its CPU time.
func runProgram(n *harness.Node, arguments ...string) time.Duration {
	ctx, cancel := harness.Context()
	defer cancel()

	output := harness.Must(os.Create(file("stdout")))
	defer output.Close()

	var problems strings.Builder
	command := n.NewCommand(ctx, arguments)
	command.Stdout = output
	command.Stderr = &problems
	if err := command.Run(); err != nil {
		harness.Fail("kubemq %s %s: %v: %s", arguments[0], arguments[1], err, &problems)
	}

	return command.ProcessState.UserTime() + command.ProcessState.SystemTime()
}

// file returns the path of one of the run's files.
func file(name string) string {
	return filepath.Join(harness.Directory, name)
}
