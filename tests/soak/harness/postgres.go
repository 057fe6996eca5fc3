package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// PostgreSQL refuses to run as root, so root runs it as this user and group.
const nobody = 65534

// Postgres is a database server that ends with the run.
type Postgres struct {
	URL string

	installation string
	data         string
}

// StartPostgres starts the server that tests/services has unpacked in this directory, and waits until it responds.
func StartPostgres(installation string) *Postgres {
	port := ReservePort()
	p := &Postgres{
		URL:          "postgres://soak@" + Address(port) + "/postgres?sslmode=disable",
		installation: installation,
		data:         filepath.Join(Directory, "postgres"),
	}
	p.initialize()

	log := Must(os.Create(p.data + ".log"))
	defer log.Close()

	server := p.command(context.Background(), "postgres", "-D", p.data, "-h", Host, "-p", strconv.Itoa(port),
		"-c", "unix_socket_directories=", "-c", "fsync=off")
	server.Stderr = log
	Check(server.Start())
	atExit(func() {
		server.Process.Signal(syscall.SIGQUIT)
		server.Wait()
	})

	Wait(func() error {
		_, err := p.Query("SELECT 1")
		return err
	})
	return p
}

func (p *Postgres) initialize() {
	Check(os.Mkdir(p.data, 0o700))
	if os.Geteuid() == 0 {
		Check(os.Chmod(Directory, 0o711))
		Check(os.Chown(p.data, nobody, nobody))
	}

	Must(p.run("initdb", "-D", p.data, "-U", "soak", "-A", "trust", "--locale=C.UTF-8", "--no-sync"))
}

// Query returns a line for each row, with | between the columns.
func (p *Postgres) Query(statement string) (string, error) {
	return p.run("psql", "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--command", statement, p.URL)
}

func (p *Postgres) run(program string, arguments ...string) (string, error) {
	ctx, cancel := Context()
	defer cancel()

	var problems strings.Builder
	command := p.command(ctx, program, arguments...)
	command.Stderr = &problems

	output, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", program, err, &problems)
	}
	return string(output), nil
}

func (p *Postgres) command(ctx context.Context, program string, arguments ...string) *exec.Cmd {
	libraries := Must(filepath.Glob(filepath.Join(p.installation, "usr/lib/*-linux-gnu")))

	command := exec.CommandContext(ctx, filepath.Join(p.installation, "usr/lib/postgresql/15/bin", program), arguments...)
	command.Dir = p.data
	command.Env = []string{"LD_LIBRARY_PATH=" + strings.Join(libraries, ":")}
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT, Setpgid: true}
	if os.Geteuid() == 0 {
		command.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	return command
}
