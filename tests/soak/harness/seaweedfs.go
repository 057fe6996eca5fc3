package harness

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// Nodes sign their requests. The harness creates the bucket anonymously, so that it needs no S3 client.
const seaweedIdentities = `{"identities": [
	{"name": "node", "credentials": [{"accessKey": "test-key", "secretKey": "test-secret"}], "actions": ["Read", "Write", "List"]},
	{"name": "anonymous", "actions": ["Admin"]}
]}`

// SeaweedFS is an S3 server with one bucket. It ends with the run at the latest.
type SeaweedFS struct {
	// Endpoint is the URL of its S3 port.
	Endpoint string
}

// StartSeaweedFS starts the server that tests/services has installed in this directory, and waits until it stores objects.
func StartSeaweedFS(installation string) *SeaweedFS {
	data := filepath.Join(Directory, "seaweedfs")
	Check(os.Mkdir(data, 0o700))
	Check(os.WriteFile(data+".json", []byte(seaweedIdentities), 0o600))

	port := ReservePort()
	arguments := []string{
		"server", "-ip=" + Host, "-ip.bind=" + Host, "-dir=" + data, "-filer", "-s3", "-s3.iam=false",
		"-s3.config=" + data + ".json", fmt.Sprintf("-s3.port=%d", port), "-master.volumeSizeLimitMB=1024", "-volume.max=200",
		// The tests need neither telemetry nor the port for Iceberg.
		"-master.telemetry=false", "-s3.port.iceberg=0",
	}
	for name := range strings.FieldsSeq("master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc s3.port.grpc") {
		arguments = append(arguments, fmt.Sprintf("-%s=%d", name, ReservePort()))
	}

	log := Must(os.Create(data + ".log"))
	defer log.Close()

	server := exec.Command(filepath.Join(installation, "bin/weed"), arguments...)
	server.Dir = Directory
	server.Env = []string{"HOME=" + Directory}
	server.Stdout = log
	server.Stderr = log
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	Check(server.Start())
	atExit(func() {
		server.Process.Kill()
		server.Wait()
	})

	s := &SeaweedFS{Endpoint: "http://" + Address(port)}
	Wait(func() error { return s.put("/events", "") })
	Wait(func() error { return s.put("/events/ready", "ready") })
	return s
}

// Settings returns what a node needs to use a prefix of the bucket, through the server's endpoint or that of a proxy.
func (s *SeaweedFS) Settings(endpoint, prefix string) []string {
	return []string{
		"bucket.url=s3://events/" + prefix, "bucket.endpoint=" + endpoint, "bucket.region=us-east-1",
		"KUBEMQ_BUCKET_KEY=test-key", "KUBEMQ_BUCKET_SECRET=test-secret",
	}
}

func (s *SeaweedFS) put(path, content string) error {
	ctx, cancel := Context()
	defer cancel()

	response, err := web(nil).Do(Must(http.NewRequestWithContext(ctx, "PUT", s.Endpoint+path, strings.NewReader(content))))
	if err != nil {
		return fmt.Errorf("SeaweedFS: %w", err)
	}
	defer response.Body.Close()

	// A conflict means that an earlier attempt has created the bucket.
	if response.StatusCode != http.StatusOK && response.StatusCode != http.StatusConflict {
		return fmt.Errorf("SeaweedFS: PUT %s: %s", path, response.Status)
	}
	return nil
}
