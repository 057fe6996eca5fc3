"""Guarantee: the runbooks work with TLS and tokens, and give no rights to callers outside the pod."""

from release import PROGRAM, CommandFailed, ReleaseTest, wait_until


class Security(ReleaseTest):
    def setUp(self):
        super().setUp()

        hosts = [f"--host=kubemq-grpc.{self.namespace}.svc", f"--host={self.node_address()}"]
        self.command(PROGRAM, "tls", "create", "--directory=.", *hosts)
        files = ["ca.crt=ca.pem", "tls.crt=server.pem", "tls.key=server.key"]
        self.kubectl("create", "secret", "generic", "tls", *(f"--from-file={file}" for file in files))

    def client(self, *arguments):
        addresses = ["--address", self.address("grpc"), "--management", self.address("api")]
        return self.command(PROGRAM, *arguments, "--ca=ca.pem", *addresses)

    def new_key(self):
        """Returns a public key, and a token that it verifies."""
        self.command("openssl", "genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", "key")
        token = self.command(PROGRAM, "token", "create", "shop", "--key-file=key", "--signature-type=ES256")
        return self.command("openssl", "pkey", "-in", "key", "-pubout"), token.strip()

    def accepts(self, token):
        try:
            self.client("queues", "send", "rotation", "one", "--token", token)
        except CommandFailed as error:
            if "signature is invalid" not in str(error):
                raise
            return False

        return True

    def set_keys(self, keys):
        self.set_secret("keys", {"key": keys})
        # A change of the pod makes the kubelet refresh its files at once.
        self.kubectl("annotate", "pod", "kubemq-0", "--overwrite", f"keys={len(keys)}")

    def test_tls_and_then_certificates_between_nodes(self):
        self.install("--set=tls.secretName=tls")
        self.wait_for_nodes(3)
        wait_until("the Service", lambda: self.client("queues", "send", "orders", "kept"))

        self.command(PROGRAM, "backup", "verify", "-", stdin=self.in_pod("backup", "save", "-"))
        self.assertIn("not on hold", self.in_pod("cluster", "resume"))
        with self.fails_with("admin"):
            self.client("backup", "save", "-")

        self.step("turning on cluster.tlsSecretName")
        with self.fails_with("recovery.action=stop first"):
            self.upgrade("--set=cluster.tlsSecretName=tls")
        self.stop()
        self.upgrade("--set=cluster.tlsSecretName=tls,recovery.action=")
        self.wait_for_nodes(3)
        wait_until("the message", lambda: "kept" in self.client("queues", "peek", "orders"))

    def test_tokens(self):
        old_key, old_token = self.new_key()
        new_key, new_token = self.new_key()
        self.set_secret("keys", {"key": old_key})
        self.set_secret("token", {"token": old_token})
        self.install(
            "--set=replicas=1,tls.secretName=tls,test.tokenSecretName=token",
            "--set=tokens.secretName=keys,tokens.signatureType=ES256",
        )
        self.wait_for_nodes(1)
        wait_until("the Service", lambda: self.client("queues", "send", "orders", "kept", "--token", old_token))
        self.helm("test", "kubemq")

        self.step("a rotation of the key")
        self.assertFalse(self.accepts(new_token))
        self.set_keys(old_key + new_key)
        wait_until("the new key", lambda: self.accepts(new_token))
        self.assertTrue(self.accepts(old_token))
        self.set_keys(new_key)
        wait_until("the end of the old key", lambda: not self.accepts(old_token))
        with self.fails_with("Phase: +Failed"):
            self.helm("test", "kubemq")

        self.step("a backup and its restore")
        with self.fails_with("admin"):
            self.client("backup", "save", "-", "--token", new_token)
        self.restore(self.in_pod("backup", "save", "-"), 1)
        wait_until("the message", lambda: "kept" in self.client("queues", "peek", "orders", "--token", new_token))
