package harness

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
)

// web returns a client that uses no proxy, and keeps no connection to a process that may be killed.
func web(trust *tls.Config) *http.Client {
	return &http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: trust}}
}

// URL returns the address of a path on one of the node's HTTP ports.
func (n *Node) URL(port int, path string) string {
	if n.TLS != nil {
		return "https://" + Address(port) + path
	}
	return "http://" + Address(port) + path
}

// Request calls the management port, and copies a successful response to the writer.
func (n *Node) Request(method, path string, to io.Writer) error {
	ctx, cancel := Context()
	defer cancel()

	request := Must(http.NewRequestWithContext(ctx, method, n.URL(n.HTTPPort, path), nil))
	request.Header.Set("Content-Type", "application/json")
	if n.AdminToken != "" {
		request.Header.Set("Authorization", "Bearer "+n.AdminToken)
	}

	response, err := web(n.TLS).Do(request)
	if err != nil {
		return fmt.Errorf("node %s: %w", n.Name, err)
	}
	defer response.Body.Close()

	if response.StatusCode >= 300 {
		text, _ := io.ReadAll(io.LimitReader(response.Body, KiB))
		return fmt.Errorf("node %s: %s %s: %s: %s", n.Name, method, path, response.Status, text)
	}

	_, err = io.Copy(to, response.Body)
	return err
}

// Ready returns why the node is not ready, or nil.
func (n *Node) Ready() error {
	return n.Request("GET", "/ready", io.Discard)
}

// Metric returns the sum of a metric's series.
func (n *Node) Metric(name string) (int64, error) {
	var text strings.Builder
	if err := n.Request("GET", "/metrics", &text); err != nil {
		return 0, err
	}

	var sum float64
	err := fmt.Errorf("node %s has no metric %s", n.Name, name)
	for line := range strings.Lines(text.String()) {
		if strings.HasPrefix(line, name+" ") || strings.HasPrefix(line, name+"{") {
			fields := strings.Fields(line)
			sum += Must(strconv.ParseFloat(fields[len(fields)-1], 64))
			err = nil
		}
	}
	return int64(sum), err
}

// Expect returns an error unless the metric has this value.
func (n *Node) Expect(metric string, expected int64) error {
	value, err := n.Metric(metric)
	if err == nil && value != expected {
		return fmt.Errorf("node %s has %s %d instead of %d", n.Name, metric, value, expected)
	}
	return err
}

// Command runs a command of the command line against this node.
func (n *Node) Command(arguments ...string) error {
	_, err := n.runCommand(append(arguments, "--address", Address(n.GRPCPort), "--management", Address(n.HTTPPort))...)
	return err
}

// Restore turns a backup into this node's directory, with the node's settings. It returns the command's peak memory.
func (n *Node) Restore(backup string) int64 {
	var config []byte
	for _, setting := range slices.DeleteFunc(slices.Clone(n.settings), isVariable) {
		key, value, _ := strings.Cut(setting, "=")
		config = fmt.Appendf(config, "%s = %q\n", key, value)
	}
	Check(os.WriteFile(n.Data+".toml", config, 0o600))

	return Must(n.runCommand("backup", "restore", backup, "--data", n.Data, "--config", n.Data+".toml"))
}
