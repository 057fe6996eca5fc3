"""Guarantee: a bad change fails before it is applied, and a correcting one is accepted."""

import json

from release import IMAGE, ReleaseTest, image_values, wait_until


def bindings(key):
    """Returns a binding that writes to an extra volume. It is valid if the key is `channel`."""
    files = {"base_path": "/archive", "filename": "sales.jsonl", "format": "jsonl", "batch_max_age_seconds": 1}
    source = {"kind": "kubemq.queue", "properties": {key: "sales"}}
    binding = {"name": "archive", "source": source, "target": {"kind": "storage.filesystem", "properties": files}}
    return f"--set-json=bindings={json.dumps([binding])}"


class Checks(ReleaseTest):
    def assert_hook_rejects(self, reason, command, *arguments):
        with self.fails_with("kubemq-check"):
            command(*arguments)

        self.assertIn(reason, self.kubectl("logs", "job/kubemq-check"))

    def test_invalid_settings(self):
        self.assert_hook_rejects("maxRetenton", self.install, "--set=config.store.maxRetenton=7d")
        self.assertEqual(self.pod_ids(), [])
        self.helm("uninstall", "kubemq")

        self.install(
            "--set=replicas=1", bindings("channel"), '--set-json=extraVolumes=[{"name": "archive", "emptyDir": {}}]',
            '--set-json=extraVolumeMounts=[{"name": "archive", "mountPath": "/archive"}]',
        )
        self.wait_for_nodes(1)
        self.in_pod("queues", "send", "sales", "{}")
        wait_until("the archived message", lambda: " 1 0 " in " ".join(self.in_pod("bindings", "list").split()) + " ")

        self.step("a misspelled binding, and a new name")
        before = self.get("secret", "kubemq-config")
        self.assert_hook_rejects("chanel", self.upgrade, bindings("chanel"))
        self.assertEqual(self.get("secret", "kubemq-config"), before)
        with self.fails_with("with an empty one"):
            self.upgrade("--set=fullnameOverride=other")

        self.step("a restart with that binding")
        self.upgrade(bindings("chanel"), "--no-hooks")
        self.kubectl("delete", "pod", "kubemq-0")
        self.wait_for_nodes(1)
        self.in_pod("queues", "send", "orders", "one")
        self.assertRegex(self.kubectl("logs", "kubemq-0"), "skipping an invalid binding.*chanel")

    def test_too_few_replicas(self):
        self.install("--set=replicas=1")
        self.wait_for_nodes(1)
        self.in_pod("queues", "send", "orders", "kept")
        self.upgrade("--set=replicas=3")
        self.wait_for_nodes(3)

        self.step("a rollback to one node")
        before = self.pod_ids()
        self.assert_hook_rejects("members kubemq-1, kubemq-2", self.helm, "rollback", "kubemq", "1")
        self.assertEqual(self.pod_ids(), before)
        self.kubectl("delete", "secret", "--selector=owner=helm,name=kubemq,status=pending-rollback")

        self.step("larger volumes, and their rollback")
        self.kubectl("delete", "statefulset", "kubemq", "--cascade=orphan")
        self.upgrade("--set=volume.size=2Gi")
        self.wait_for_nodes(3)
        self.kubectl("delete", "statefulset", "kubemq", "--cascade=orphan")
        self.helm("rollback", "kubemq", "2")
        self.wait_for_nodes(3)
        self.assertEqual(self.pod_ids(), before)

        self.step("a reinstall with one node")
        self.helm("uninstall", "kubemq")
        wait_until("the nodes to stop", lambda: not self.pod_ids())
        with self.fails_with("set replicas=3"):
            self.install("--set=replicas=1")
        self.install()
        self.wait_for_nodes(3)
        self.assertIn("kept", self.in_pod("queues", "receive", "orders", "--wait-timeout=30"))

    def test_correcting_upgrade_with_a_pod_down(self):
        self.set_secret("settings", {"KUBEMQ_WORKER_THREADS": "1"})
        self.install_previous("--set=envFromSecrets={settings}")
        self.wait_for_nodes(3)
        others = self.pod_ids()[1:]

        self.set_secret("settings", {"KUBEMQ_WORKER_THREADS": "invalid"})
        self.kubectl("delete", "pod", "kubemq-0")
        wait_until("the failed start", lambda: "invalid" in self.kubectl("logs", "kubemq-0"))

        self.step("the correction restarts no working pod")
        self.assertIn("ROLLOUT IS HELD", self.upgrade("--set-json=envFromSecrets=[]", image_values(IMAGE)))
        # Only a release from the previous chart needs this second run.
        self.assertIn("ROLLOUT IS HELD", self.upgrade())
        self.kubectl("delete", "pod", "kubemq-0")
        self.wait_for("condition=Ready", "pod/kubemq-0")
        self.assertEqual(self.pod_ids()[1:], others)

        self.step("the next upgrade completes the rollout")
        self.assertNotIn("ROLLOUT IS HELD", self.upgrade())
        self.wait_for_nodes(3)
