package harness

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

const kafkaProperties = `process.roles=broker,controller
node.id=1
controller.quorum.voters=1@%[2]s
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://%[1]s,CONTROLLER://%[2]s
log.dirs=%[3]s
`

// ApacheKafka is a single broker with Kafka's default settings. It ends with the run at the latest.
type ApacheKafka struct {
	Port int

	installation string
	data         string
	server       *exec.Cmd
}

// StartApacheKafka starts the server that tests/services has installed in this directory, and waits until it listens.
func StartApacheKafka(installation string) *ApacheKafka {
	k := &ApacheKafka{Port: ReservePort(), installation: installation, data: filepath.Join(Directory, "apache-kafka")}
	properties := k.data + ".properties"
	Check(os.WriteFile(properties, fmt.Appendf(nil, kafkaProperties, Address(k.Port), Address(ReservePort()), k.data), 0o600))

	ctx, cancel := Context()
	defer cancel()
	format := k.command(ctx, "kafka.tools.StorageTool", "format", "-t", "AAAAAAAAAAAAAAAAAAAAAQ", "-c", properties)
	if output, err := format.CombinedOutput(); err != nil {
		Fail("could not format the directory of Apache Kafka: %v: %s", err, output)
	}

	log := Must(os.Create(k.data + ".log"))
	defer log.Close()

	k.server = k.command(context.Background(), "kafka.Kafka", properties)
	k.server.Stdout = log
	k.server.Stderr = log
	Check(k.server.Start())
	atExit(k.Stop)

	Wait(func() error {
		connection, err := net.Dial("tcp", Address(k.Port))
		if err != nil {
			return fmt.Errorf("Apache Kafka does not listen; its log is %s: %w", log.Name(), err)
		}
		return connection.Close()
	})
	return k
}

// Stop kills the server.
func (k *ApacheKafka) Stop() {
	k.server.Process.Kill()
	k.server.Wait()
}

// DiskBytes returns the space that the first partition of a topic takes, with its indexes.
func (k *ApacheKafka) DiskBytes(topic string) int64 {
	return diskBytes(filepath.Join(k.data, topic+"-0"))
}

func (k *ApacheKafka) command(ctx context.Context, arguments ...string) *exec.Cmd {
	java := []string{
		"-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Xmx512m", "-Djava.io.tmpdir=" + Directory,
		"-cp", filepath.Join(k.installation, "lib/*"),
	}

	command := exec.CommandContext(ctx, "java", append(java, arguments...)...)
	command.Dir = Directory
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	return command
}
