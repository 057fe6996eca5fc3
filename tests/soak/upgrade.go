package main

import (
	"time"

	"kubemq-tests/soak/harness"
	"kubemq-tests/soak/ledger"
)

const upgradeDuration = 2 * time.Minute

// upgradeFrom runs a round that begins with the previous release. The nodes upgrade one at a time, and lose their leader
// while their releases differ. Their old directories must then serve everything, and so must the old release's backup.
func (s *soak) upgradeFrom(previous, program string) {
	harness.Note("starting with the previous release")
	for _, node := range s.cluster {
		node.Program = previous
		node.Configure(settings...)
	}
	s.start()

	var backups []*ledger.Backup
	save := func(s *soak) { backups = s.saveBackup() }
	// Compaction can be checked only while nothing is sent.
	check := func(s *soak) {
		s.senders.stop()
		checkReplays(s)
		s.senders.start(s.cluster)
	}
	restore := func(s *soak) { s.restore(backups) }

	faults := []fault{killFollower, save}
	for _, index := range s.random.Perm(len(s.cluster)) {
		faults = append(faults, upgrade(s.cluster[index], program), killLeader)
	}
	faults = append(faults, killAll, check, restore)

	s.runTraffic(faults, upgradeDuration)
	s.checkDeliveries()
}

// upgrade returns the step that restarts a node with another program.
func upgrade(node *harness.Node, program string) fault {
	return func(s *soak) {
		harness.Note("upgrading %s", node.Name)
		node.Stop()
		s.waitForProgress()

		node.Program = program
		node.Configure(currentSettings...)
		s.cluster.Start()
	}
}
