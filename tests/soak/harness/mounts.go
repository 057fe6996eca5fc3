package harness

import (
	"log"
	"os"
	"os/exec"
	"syscall"
)

const namespaceVariable = "KUBEMQ_SOAK_NAMESPACE"

// EnterMountNamespace starts the program again where its mounts are private, and end with it. If that fails, the error
// suggests the alternative.
func EnterMountNamespace(alternative string) {
	if os.Getenv(namespaceVariable) != "" {
		return
	}

	arguments := []string{"unshare", "--mount"}
	if os.Geteuid() != 0 {
		arguments = append(arguments, "--map-root-user")
	}

	path, err := exec.LookPath("unshare")
	if err == nil {
		err = syscall.Exec(path, append(arguments, os.Args...), append(os.Environ(), namespaceVariable+"=1"))
	}
	log.Fatalf("%v; install util-linux, or %s", err, alternative)
}

// MountTmpfs creates a directory that is a disk of its own. The size is an option such as "size=64m".
func MountTmpfs(path, size string) {
	Check(os.Mkdir(path, 0o700))
	Check(syscall.Mount("none", path, "tmpfs", 0, "mode=700,"+size))
}
