"""A Helm release in a namespace of its own, on the cluster that `run` has named."""

import json
import os
import pathlib
import secrets
import subprocess
import tempfile
import time
import unittest

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
CHART = REPOSITORY / "deploy/helm/kubemq"
PROGRAM = os.environ["TEST_PROGRAM"]
IMAGE = os.environ["TEST_IMAGE"]
KUBECONFIG = os.environ["TEST_KUBECONFIG"]
CONTEXT = os.environ["TEST_CONTEXT"]
# These variables could point Helm to another cluster, or give the client another broker's credentials.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("HELM_KUBE", "KUBEMQ_"))}
# The tests connect through node ports. An upgrade from the previous chart must also name the namespaces.
ACCESS_VALUES = "--set=exposeUnauthenticated={grpc,rest,api},networkPolicy.namespaces={default}"
TIMEOUT_SECONDS = 600


class CommandFailed(AssertionError):
    pass


def wait_until(description, condition):
    """Waits for a true result. A command that fails counts as a false one."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    failure = None

    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except CommandFailed as error:
            failure = error
        time.sleep(1)

    raise AssertionError(f"timed out waiting for {description}") from failure


def image_values(image):
    repository, tag = image.rsplit(":", 1)
    return f"--set-string=image.repository={repository},image.tag={tag}"


class ReleaseTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = pathlib.Path(directory.name)
        self.started = time.monotonic()

        self.namespace = f"kubemq-test-{secrets.token_hex(4)}"
        self.kubectl("create", "namespace", self.namespace)
        self.addCleanup(self.kubectl, "delete", "namespace", self.namespace, "--wait=false")

    def tearDown(self):
        print(self.kubectl("get", "pods"), flush=True)

    def step(self, text):
        print(f"--- {time.monotonic() - self.started:3.0f} s: {text}", flush=True)

    def command(self, *arguments, stdin=""):
        """Returns the standard output. Both it and `stdin` are in Latin-1, so that they can hold a backup."""
        result = subprocess.run(
            arguments, input=stdin.encode("latin-1"), capture_output=True, cwd=self.directory, env=ENVIRONMENT,
            timeout=TIMEOUT_SECONDS,
        )
        if result.returncode != 0:
            raise CommandFailed(f"{arguments}: {(result.stdout[-2000:] + result.stderr).decode(errors='replace')}")

        return result.stdout.decode("latin-1")

    def kubectl(self, *arguments, stdin=""):
        cluster = ["--kubeconfig", KUBECONFIG, "--context", CONTEXT, "--namespace", self.namespace]
        return self.command("kubectl", *cluster, *arguments, stdin=stdin)

    def helm(self, *arguments):
        cluster = ["--kubeconfig", KUBECONFIG, "--kube-context", CONTEXT, "--namespace", self.namespace]
        return self.command("helm", *cluster, *arguments)

    def get(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def in_pod(self, *arguments):
        return self.kubectl("exec", "kubemq-0", "--", "kubemq", *arguments)

    def fails_with(self, pattern):
        return self.assertRaisesRegex(CommandFailed, pattern)

    def install(self, *values, chart=CHART, image=IMAGE):
        access = [ACCESS_VALUES] if chart == CHART else []
        self.helm(
            "install", "kubemq", chart, image_values(image),
            "--set=resources.requests.cpu=50m,resources.requests.memory=64Mi,volume.size=1Gi",
            "--set=expose.grpc=NodePort,expose.rest=NodePort,expose.api=NodePort", *access, *values,
        )

    def install_previous(self, *values):
        archive = self.command("git", "-C", REPOSITORY, "archive", os.environ["TEST_PREVIOUS_RELEASE"], "deploy/helm")
        self.command("tar", "-x", stdin=archive)
        self.install(*values, chart="./deploy/helm/kubemq", image=os.environ["TEST_PREVIOUS_IMAGE"])

    def upgrade(self, *values):
        return self.helm("upgrade", "kubemq", CHART, "--reset-then-reuse-values", ACCESS_VALUES, *values)

    def set_secret(self, name, entries):
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": entries}
        self.kubectl("apply", "--filename=-", stdin=json.dumps(secret))

    def address(self, interface):
        """Returns the address of a Service for clients outside Kubernetes."""
        return f"{self.node_address()}:{self.get('service', f'kubemq-{interface}')['spec']['ports'][0]['nodePort']}"

    def node_address(self):
        addresses = self.get("nodes")["items"][0]["status"]["addresses"]
        return next(entry["address"] for entry in addresses if entry["type"] == "InternalIP")

    def pod_ids(self):
        return [pod["metadata"]["uid"] for pod in self.get("pods", "--selector=app=kubemq")["items"]]

    def wait_for(self, condition, *objects):
        wait_until(f"{condition} of {objects}", lambda: self.kubectl("wait", f"--for={condition}", *objects))

    def wait_for_nodes(self, count):
        """Waits until the rollout has ended, and the cluster has just that many healthy voters."""
        def is_rolled_out():
            found = self.get("statefulset", "kubemq")
            status = found["status"]
            counts = {status.get(name) for name in ("replicas", "readyReplicas", "updatedReplicas")}
            return status.get("observedGeneration") == found["metadata"]["generation"] and counts == {count}

        def is_healthy():
            members = json.loads(self.in_pod("cluster", "status", "--output=json"))["members"]
            return len(members) == count and all(it["role"] != "learner" and not it.get("ails") for it in members)

        wait_until(f"{count} healthy nodes", lambda: is_rolled_out() and is_healthy())

    def stop(self):
        self.upgrade("--set=recovery.action=stop")
        wait_until("the nodes to stop", lambda: not self.pod_ids())

    def restore(self, backup, count):
        """Replaces all data with a backup, as the manual says."""
        self.stop()
        self.kubectl("delete", "pvc", "--selector=app=kubemq")

        self.upgrade("--set=recovery.action=restore,recovery.file=-")
        self.wait_for("condition=Ready", "pod", "--selector=app=kubemq-recovery")
        job = self.kubectl("get", "job", "--selector=app=kubemq-recovery", "--output=name").strip()
        self.kubectl("attach", "--stdin", job, stdin=backup)
        self.wait_for("condition=Complete", job)

        self.upgrade("--set=recovery.action=")
        self.wait_for_nodes(count)
        self.assertIn("resumed", self.in_pod("cluster", "resume"))
