package main

import (
	"os"
	"path/filepath"
	"syscall"
	"time"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

// A freeze outlasts the senders' timeout, so the node wakes up with requests whose clients have moved on.
const minFreeze = sendTimeout + time.Second

// fault runs under traffic. It begins and ends with a healthy cluster.
type fault func(*soak)

// chooseFaults returns the faults of a round. Two rounds have every kind.
func (s *soak) chooseFaults(round int) []fault {
	faults := []fault{killLeader, freezeFollower, replaceNode}
	if round%2 == 0 {
		faults = []fault{killFollower, freezeLeader}
	}

	// A restore gives all nodes new directories, so they get several rounds to age after it.
	if round%6 == 2 {
		faults = append(faults, restoreBackup)
	} else {
		faults = append(faults, killAll)
	}

	var shuffled []fault
	for _, index := range s.random.Perm(len(faults)) {
		shuffled = append(shuffled, faults[index])
	}
	return shuffled
}

func killLeader(s *soak)     { s.kill("leader", s.cluster.Leader()) }
func killFollower(s *soak)   { s.kill("follower", s.follower()) }
func freezeLeader(s *soak)   { s.freeze("leader", s.cluster.Leader()) }
func freezeFollower(s *soak) { s.freeze("follower", s.follower()) }

func (s *soak) follower() *harness.Node {
	followers := s.cluster.Without(s.cluster.Leader())
	return followers[s.random.IntN(len(followers))]
}

// kill keeps the node down until the other two have served every application.
func (s *soak) kill(role string, node *harness.Node) {
	harness.Note("killing the %s %s", role, node.Name)
	node.Kill()
	s.waitForProgress()

	s.cluster.Start()
}

func (s *soak) freeze(role string, node *harness.Node) {
	harness.Note("freezing the %s %s", role, node.Name)
	node.Signal(syscall.SIGSTOP)
	s.cluster.Without(node).Leader()
	time.Sleep(minFreeze)

	node.Signal(syscall.SIGCONT)
	harness.Wait(s.cluster.Healthy)
}

func killAll(s *soak) {
	harness.Note("killing all nodes")
	for _, node := range s.cluster {
		node.Kill()
	}

	s.cluster.Start()
}

// replaceNode spares the first node, so that one directory grows old.
func replaceNode(s *soak) {
	node := s.cluster[1+s.random.IntN(len(s.cluster)-1)]
	harness.Note("replacing the disk of %s", node.Name)
	node.Discard()
	s.waitForProgress()

	s.cluster.Start()
}

func restoreBackup(s *soak) {
	backups := s.saveBackup()
	s.waitForProgress()

	s.restore(backups)
}

func backupFile() string {
	return filepath.Join(harness.Directory, "backup")
}

// restore follows the runbook, which includes restarting the clients.
func (s *soak) restore(backups []*ledger.Backup) {
	harness.Note("restoring the backup")
	s.senders.stop()
	s.consumers.stop()
	for _, node := range s.cluster {
		node.Discard()
	}

	first := s.cluster[0]
	if memory := first.Restore(backupFile()); memory > first.MemoryLimit {
		harness.Fail("the restore took %d MiB, more than a node's memory limit", memory/harness.MiB)
	}
	harness.Check(os.Remove(backupFile()))

	s.cluster.Start()
	for _, notify := range s.beforeRollback {
		notify()
	}
	harness.Wait(func() error { return first.Command("cluster", "resume") })

	for _, backup := range backups {
		backup.Restore()
	}
	s.startApplications()
}

func (s *soak) saveBackup() (backups []*ledger.Backup) {
	node := s.cluster[s.random.IntN(len(s.cluster))]
	harness.Note("saving a backup from %s", node.Name)
	for _, channel := range s.channels {
		backups = append(backups, channel.BeginBackup())
	}

	harness.Wait(func() error { return node.Command("backup", "save", backupFile()) })

	for _, backup := range backups {
		backup.End()
	}
	return backups
}
