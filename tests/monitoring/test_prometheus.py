"""The alert rules and the dashboards, against a Prometheus that scrapes a cluster of three nodes."""

import json
import math
import re
import subprocess
import urllib.error
import urllib.parse

import kubemq
from harness import REPOSITORY, SERVICES, Test, cluster, get, wait_until

PROGRAMS = SERVICES / "prometheus/usr/bin"
RULES = REPOSITORY / "deploy/monitoring/alerts.yaml"
DASHBOARDS = {path.stem: json.loads(path.read_text()) for path in RULES.parent.glob("dashboards/*.json")}
MANUAL = REPOSITORY / "deploy/manual"
# What Grafana substitutes when "All" is selected.
VARIABLES = {"$namespace": ".*", "$job": "kubemq", "$channel": ".*", "$binding": ".*", "$__rate_interval": "5m"}


def alert_names(text):
    return set(re.findall(r"\bKubeMQ[A-Z]\w+", text))


def with_variables(expression):
    return re.sub(r"\$\w+", lambda name: VARIABLES[name[0]], expression)


class Rules(Test):
    def test_promtool_accepts_the_rules_and_passes_their_tests(self):
        tests = REPOSITORY / "tests/monitoring/alerts.yaml"
        for arguments in (["check", "rules", "--lint-fatal", RULES], ["test", "rules", tests]):
            done = subprocess.run([PROGRAMS / "promtool", *arguments], capture_output=True, text=True)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertEqual(alert_names(tests.read_text()), alert_names(RULES.read_text()), "each alert has a test")

    def test_the_manual_explains_every_alert(self):
        self.assertEqual(alert_names((MANUAL / "alerts.md").read_text()), alert_names(RULES.read_text()))

    def test_every_selector_has_the_matcher_that_the_chart_replaces(self):
        without_matchers = r"kubemq_\w+\b(?![{(])"
        with_other_matchers = r'(?<!\{)\{(?![{ ]|job=~"\.\+"|severity).*'
        self.assertEqual(re.findall(f"{without_matchers}|{with_other_matchers}", RULES.read_text()), [])


class Cluster(Test):
    def test_a_cluster_with_traffic_and_faults(self):
        hook = f"127.0.0.1:{self.port()}"
        arguments = ["--bindings", REPOSITORY / "tests/monitoring/bindings.yaml", "--set", "store.snapshotIdle=1"]
        bucket = self.directory / "bucket"
        bucket.mkdir()
        arguments += ["--set", f"bucket.url={bucket.as_uri()}", "--set", "backup.interval=30s"]
        self.nodes = cluster(self, *arguments, HOOK=hook, CLOSED=f"127.0.0.1:{self.port()}")
        self.start_prometheus()
        self.make_traffic(hook)
        wait_until(self.check_panels)
        wait_until(self.check_totals)
        self.nodes[0].run("schedules set tick '* * * * *' ticks x --kind events_store")
        wait_until(self.check_replicated_metrics)
        self.check_variables()
        self.check_metric_names_in_rules()
        self.check_alerts()

    def start_prometheus(self):
        configuration = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [{"job_name": "kubemq", "static_configs": [{"targets": [n.http for n in self.nodes]}]}],
        }
        (self.directory / "prometheus.yml").write_text(json.dumps(configuration))
        self.prometheus = f"127.0.0.1:{self.port()}"
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={self.prometheus}"]
        self.start("prometheus", [PROGRAMS / "prometheus", *flags])
        wait_until(lambda: self.assertEqual(self.values("sum(up)"), [3]))

    def api(self, path, **parameters):
        url = f"http://{self.prometheus}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            return json.loads(get(url))["data"]
        except urllib.error.HTTPError as error:
            if error.code == 503:
                raise
            raise RuntimeError(f"{parameters}: {error.read().decode()}") from None

    def values(self, expression):
        return [float(series["value"][1]) for series in self.api("query", query=expression)["result"]]

    def make_traffic(self, hook):
        a, b, c = self.nodes
        a.run("quotas set shop channels=orders maxBytes=1MiB maxChannels=4")
        a.run("rules set queues doomed onReceiveLimit=drop")
        a.run("queues send orders x --messages 5")
        a.run("queues send orders x --delay 3600")
        a.run("queues send purged x")
        a.run("queues purge purged --yes")
        a.run("queues send poison x --max-receive 2 --dead-letter-queue dead")
        # Each counter is scraped before it rises, so that its alert sees an increase.
        wait_until(lambda: self.assertEqual(self.values('kubemq_dead_letter_total{channel="poison"}'), [0, 0, 0]))
        with kubemq.QueuesClient(address=b.grpc, client_id="worker") as client:
            def reject(channel):
                client.receive_queue_messages(channel=channel, max_messages=1, wait_timeout_in_seconds=60).reject_all()

            reject("poison")
            reject("poison")
            for count in (1, 2):
                a.run("queues send doomed x --max-receive 1")
                reject("doomed")
                dropped = 'sum(kubemq_messages_dropped_total{channel="doomed"})'
                wait_until(lambda: self.assertEqual(self.values(dropped), [count]))
        for _ in range(2):
            a.run("events_store send log x")
        b.run("events_store receive log --group auditors --start-first --messages 1")
        c.run_in_background("events receive news")
        a.run_in_background("commands send nobody x --timeout 100ms")
        a.run("bindings pause paused")
        for binding in ("healthy", "bridge", "rejected", "target-down"):
            a.run(f"queues send {binding} x")
        wait_until(lambda: get(f"http://{hook}/"))
        c.run("backup save cluster.backup")

    def panels(self):
        for dashboard, contents in DASHBOARDS.items():
            for panel in contents["panels"]:
                for target in panel.get("targets", []):
                    yield f"{dashboard}: {panel['title']}", with_variables(target["expr"])

    def check_panels(self):
        # A quantile needs requests between two scrapes.
        self.nodes[0].run("queues send healthy x")
        empty = [title for title, query in self.panels() if not any(map(math.isfinite, self.values(query)))]
        self.assertEqual(empty, [], "panels without data")

    def check_totals(self):
        """No panel adds up what every node reports."""
        expected = {
            "cluster: Ready nodes": 3, "cluster: Tolerated failures": 1, "cluster: Use of maxChannels": 0.25,
            # Five orders, one message in each of dead, bridged, hooks, rejected.dead-letters and target-down.
            "cluster: Queued messages": 10, "channels: Queued": 10, "channels: Delayed": 1,
            "channels: Subscriber lag": 1, "channels: Retained events": 2, "channels: Backlog": 5,
            "bindings: Running": 4, "bindings: Not running": 1, "bindings: Paused": 1,
        }
        shown = {title: max(self.values(query)) for title, query in self.panels() if title in expected}
        self.assertEqual(shown, expected)

    def check_replicated_metrics(self):
        (row,) = re.findall(r"\n\| Every node.*", (MANUAL / "monitoring.md").read_text())
        names = re.findall(r"`(kubemq_\w+)`", row)
        self.assertGreater(len(names), 5)
        for name in names:
            self.assertEqual(set(self.values(f"count without (instance, node) ({name})")), {3}, name)
            # Ages differ by the time between the scrapes of two nodes.
            tolerance = 5 if name.endswith("_seconds") else 0
            spread = self.values(f"max without (instance, node) ({name}) - min without (instance, node) ({name})")
            self.assertLessEqual(max(spread), tolerance, name)

    def check_variables(self):
        for dashboard in DASHBOARDS.values():
            for variable in dashboard["templating"]["list"]:
                # These targets have no namespace, like all outside Kubernetes.
                if variable["type"] == "query" and variable["name"] != "namespace":
                    selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
                    self.assertTrue(self.api(f"label/{label}/values", **{"match[]": with_variables(selector)}), label)

    def check_metric_names_in_rules(self):
        """The tests of promtool would pass with a name that the broker does not export."""
        for selector in set(re.findall(r'\w*\{job=~"\.\+"[^}]*\}', RULES.read_text())):
            # This cluster has no certificates. `security/certificate_expiry.rs` checks that name.
            # A condition has a series only while it holds. The browser's `conditions.test.js` checks each of them.
            # So has a throttled client, which `api/throttling.rs` checks.
            is_temporary = selector.startswith(("kubemq_condition", "kubemq_quota_throttled"))
            is_checked_elsewhere = "certificate_expiry" in selector or is_temporary
            self.assertTrue(is_checked_elsewhere or self.values(selector), selector)

    def check_alerts(self):
        def expect(*names):
            def check():
                active = {alert["labels"]["alertname"] for alert in self.api("alerts")["alerts"]}
                # These depend on the machine that runs the test.
                self.assertEqual(active - {"KubeMQDiskLow", "KubeMQSlowFlushes"}, {f"KubeMQ{name}" for name in names})

            wait_until(check)

        expect("DeadLetters", "MessagesDropped", "BindingNotRunning")
        (binding,) = [alert for alert in self.api("alerts")["alerts"] if "binding" in alert["labels"]]
        self.assertRegex(binding["annotations"]["description"], "^target-down is waiting")
        self.nodes[0].run("bindings pause target-down")
        # The leader is the last node left, because it goes on calling itself the leader.
        followers = [node for node in self.nodes if "\nkubemq_raft_leader 0" in get(f"http://{node.http}/metrics")]
        followers[0].process.kill()
        expect("DeadLetters", "MessagesDropped", "MemberMissing")
        followers[1].process.kill()
        outage = 'count(ALERTS{alertname=~"KubeMQ(NoLeader|NodeNotReady)"})'
        wait_until(lambda: self.assertEqual(self.values(outage), [2]))
        rules = [rule for group in self.api("rules")["groups"] for rule in group["rules"]]
        self.assertEqual([rule for rule in rules if rule["health"] != "ok"], [])
