"""kazoo where logins are required: SASL, `addauth digest`, and a client certificate."""

import json
import os
import subprocess
import tempfile
import threading
import unittest

from kazoo.client import KazooClient
from kazoo.exceptions import AuthFailedError, ConnectionClosedError, ConnectionLoss, NoAuthError, SessionExpiredError
from kazoo.protocol.states import EventType, KazooState
from kazoo.security import CREATOR_ALL_ACL, make_acl, make_digest_acl

from suite import main

PORT = 8331


class Secure(unittest.TestCase):
    """A cluster of its own: `roost dev --secure`, with TLS on all ports."""

    @classmethod
    def setUpClass(cls):
        cls.dir = tempfile.TemporaryDirectory()
        command = ["roost", "--json", "dev", "--secure", "--nodes", "1", "--base-port", str(PORT), "--dir", cls.dir.name]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ROOST_")}
        cls.dev = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment)
        ready = json.loads(cls.dev.stdout.readline())
        cls.ca = ready["ca"]
        cls.env = environment | {
            "ROOST_ENDPOINTS": ",".join(ready["endpoints"]), "ROOST_CA": cls.ca, "ROOST_AUTH": ready["auth"],
        }
        cls.address = ready["zk"]
        cls.roost("access", "user", "ann", "--sasl", "--password-file", "-", stdin="correct horse\n")
        cls.roost("access", "grant", "write", "/ann/**", "--to", "user:ann,x509:CN=machine")

    @classmethod
    def tearDownClass(cls):
        cls.dev.terminate()
        cls.dev.wait(30)
        cls.dev.stdout.close()
        cls.dir.cleanup()

    @classmethod
    def roost(cls, *command, stdin=None):
        ran = subprocess.run(["roost", *command], env=cls.env, input=stdin, capture_output=True, text=True, timeout=60)
        assert ran.returncode == 0, ran.stderr
        return ran.stdout

    def connect(self, **options):
        client = KazooClient(hosts=self.address, use_ssl=True, ca=self.ca, timeout=10, **options)
        self.addCleanup(lambda: (client.stop(), client.close()))
        client.start(30)
        return client

    def use(self, client):
        """What the user may do works, and the rest is refused."""
        client.create("/ann/a", b"x", makepath=True)
        changed = threading.Event()
        client.get("/ann/a", watch=lambda _: changed.set())
        client.set("/ann/a", b"y")
        self.assertTrue(changed.wait(30))
        client.delete("/ann", recursive=True)
        for refused in lambda: client.get_children("/"), lambda: client.create("/other"):
            with self.assertRaises(NoAuthError):
                refused()

    def test_a_name_and_a_password(self):
        self.use(self.connect(auth_data=[("digest", "ann:correct horse")]))

    def test_sasl(self):
        sasl = {"mechanism": "DIGEST-MD5", "username": "ann", "password": "correct horse"}
        client = self.connect(sasl_options=sasl)
        self.use(client)
        # Access control lists name the same user.
        client.create("/ann/own", acl=[make_acl("sasl", "ann", all=True)], makepath=True)
        self.assertEqual(client.get_acls("/ann/own")[0][0].id.id, "ann")
        client.delete("/ann", recursive=True)

    def test_a_client_certificate(self):
        certificates = os.path.join(self.dir.name, "certs")
        self.roost("cert", "client", "--dir", certificates, "machine")
        files = {"certfile": f"{certificates}/machine.crt", "keyfile": f"{certificates}/machine.key"}
        self.use(self.connect(**files))

        # Some applications announce their certificate with an auth packet as well.
        client = self.connect(**files)
        client.add_auth("x509", "CN=machine")
        self.use(client)
        with self.assertRaises(AuthFailedError):
            self.connect().add_auth("x509", "CN=machine")

    def test_a_user_can_add_a_digest_identity_for_fencing(self):
        sasl = {"mechanism": "DIGEST-MD5", "username": "ann", "password": "correct horse"}
        active, standby = self.connect(sasl_options=sasl), self.connect(sasl_options=sasl)
        active.add_auth("digest", "manager-1:4711")
        for address in "manager-2:8032", "manager-2", "[2001:db8::2]:8032":
            standby.add_auth("digest", f"{address}:-4618276509121834517")

        active.create("/ann/state", acl=[make_digest_acl("manager-1", "4711", all=True)], makepath=True)
        active.create("/ann/state/a")
        with self.assertRaises(NoAuthError):
            standby.create("/ann/state/b")

        # The identity adds no permission.
        self.use(active)

    def test_a_digest_identity_cannot_stand_in_for_a_login(self):
        with self.assertRaises(AuthFailedError):
            self.connect().add_auth("digest", "manager-1:4711")

        self.roost("access", "user", "bob")
        client = self.connect(auth_data=[("digest", "ann:correct horse")])
        with self.assertRaises(AuthFailedError):
            client.add_auth("digest", "bob:wrong")

    def test_the_password_of_a_removed_user_gives_nobody_else_its_znodes(self) -> None:
        for name, password in ("kim", "battery staple"), ("lee", "12345678"), ("pat", "8032:987654"):
            self.roost("access", "user", name, "--password-file", "-", stdin=f"{password}\n")
            self.roost("access", "grant", "write", "/ann/**", "--to", f"user:{name}", "--name", name)
            owner = self.connect(auth_data=[("digest", f"{name}:{password}")])
            owner.ensure_path("/ann")
            owner.create(f"/ann/{name}", b"private", acl=CREATOR_ALL_ACL)
            self.roost("access", "remove-user", name, "--force")

            with self.assertRaises(AuthFailedError):
                self.connect(auth_data=[("digest", "ann:correct horse")]).add_auth("digest", f"{name}:{password}")
            self.connect(auth_data=[("digest", "ann:correct horse")]).delete(f"/ann/{name}")

    def test_a_user_can_add_the_identities_of_owners_that_are_not_users(self) -> None:
        owners = ("hdfs-zkfcs", "some password"), ("legacy", "another one")
        creator = self.connect(auth_data=[("digest", "ann:correct horse")])
        creator.ensure_path("/ann")
        for name, password in owners:
            creator.create(f"/ann/{name}", b"private", acl=[make_digest_acl(name, password, all=True)])
            self.addCleanup(creator.delete, f"/ann/{name}")

        reader = self.connect(auth_data=[("digest", "ann:correct horse")])
        for name, password in owners:
            reader.add_auth("digest", f"{name}:{password}")
            self.assertEqual(reader.get(f"/ann/{name}")[0], b"private")

    def test_permissions_and_users_end_at_once_also_for_open_connections(self):
        self.roost("access", "user", "eve", "--password-file", "-", stdin="battery staple\n")
        self.roost("access", "grant", "write", "/eve/**", "--to", "user:eve", "--name", "eve")
        client, events = self.connect(auth_data=[("digest", "eve:battery staple")]), []
        client.create("/eve/a", b"x", makepath=True)
        self.roost("access", "revoke", "eve", "--force")
        with self.assertRaises(NoAuthError):
            client.get("/eve/a")
        self.roost("access", "grant", "write", "/eve/**", "--to", "group:web", "--name", "eve")
        self.roost("access", "user", "eve", "--group", "web", "--new-password", "--force")
        client.get("/eve/a", watch=events.append)
        with self.assertRaises(AuthFailedError):
            self.connect().add_auth("digest", "eve:battery staple")

        lost = threading.Event()
        client.add_listener(lambda state: lost.set() if state == KazooState.LOST else None)
        self.roost("access", "remove-user", "eve", "--force")
        self.roost("set", "/eve/a", "changed")
        # It was disconnected, and may not log in again.
        with self.assertRaises((AuthFailedError, ConnectionLoss, SessionExpiredError, ConnectionClosedError)):
            while True:
                client.get("/eve/a")
        self.assertTrue(lost.wait(30))
        self.assertEqual([event for event in events if event.type == EventType.CHANGED], [])
        self.roost("rm", "-r", "/eve")

    def test_wrong_and_missing_credentials(self):
        with self.assertRaises(NoAuthError):
            self.connect().get("/ann")
        with self.assertRaises(AuthFailedError):
            self.connect().add_auth("digest", "ann:wrong")


if __name__ == "__main__":
    main()
