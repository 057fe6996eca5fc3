"""Guarantee: no ordinary operation loses an acknowledged message, and a rollout fails no call."""

from load import Load
from release import IMAGE, ReleaseTest, image_values


class Lifecycle(ReleaseTest):
    def test_operations_under_load(self):
        self.install()
        self.wait_for_nodes(3)
        load = Load(self)
        self.helm("test", "kubemq")

        self.step("a rollout")
        with load.without_failures():
            self.kubectl("rollout", "restart", "statefulset", "kubemq")
            self.wait_for_nodes(3)

        self.step("a lost volume")
        self.kubectl("delete", "pvc/kubemq-vol-kubemq-1", "pod/kubemq-1")
        self.wait_for_nodes(3)

        self.step("from three nodes to five")
        with load.without_failures():
            self.upgrade("--set=replicas=5")
            self.wait_for_nodes(5)

        self.step("from five nodes to three")
        self.in_pod("cluster", "remove", "kubemq-4")
        self.in_pod("cluster", "remove", "kubemq-3")
        self.wait_for("condition=Ready=false", "pod/kubemq-3", "pod/kubemq-4")
        self.upgrade("--set=replicas=3")
        self.wait_for_nodes(3)
        load.finish()

        self.step("a backup and its restore")
        backup = self.in_pod("backup", "save", "-")
        load.check_backlog()
        self.restore(backup, 3)
        load.check_backlog()

    def test_upgrade_from_the_previous_release(self):
        self.install_previous()
        self.wait_for_nodes(3)
        load = Load(self)
        load.wait_for_progress()

        self.step("the upgrade")
        objects = ["get", "statefulset,service,pvc", "--output=custom-columns=:metadata.name,:metadata.uid"]
        before = self.kubectl(*objects)
        self.upgrade(image_values(IMAGE))
        self.wait_for_nodes(3)

        self.assertEqual(self.kubectl(*objects), before)
        load.finish()
        load.check_backlog()
