"""Applications that keep their state and their locks in Consul, unmodified: Vault, Patroni, OpenTofu and Traefik.

They listen and connect only on loopback. scripts/clients/install-applications.sh installs them."""

import contextlib
import json
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from consul_support import ADDRESSES, WORK, ProcessTest, Response, request, status_of
from suite import kill, leader, main, start

PROGRAMS = WORK / "applications" / "programs" / "bin"
PATRONI = WORK / "applications" / "venv" / "bin" / "patroni"
TRAEFIK = WORK / "go" / "bin" / "traefik"
# A failover waits for twice the TTL of the session, and then for its lock delay.
FAILOVER_S = 150
MEMBERS = (0, 1)


class FailoverTest(ProcessTest):
    """A test of an application with two members, of which one is active."""

    @contextlib.contextmanager
    def never_two(self, is_active: Callable[[int], bool]) -> Iterator[None]:
        """Fails if both members are active at the same time while the block runs."""
        done, overlap = threading.Event(), threading.Event()

        def observe() -> None:
            while not done.wait(0.1):
                # The first member is asked twice, so that a handover between two requests does not count.
                if is_active(0) and is_active(1) and is_active(0):
                    overlap.set()

        observer = threading.Thread(target=observe)
        observer.start()
        try:
            yield
        finally:
            done.set()
            observer.join()
        self.assertFalse(overlap.is_set(), "both members were active")

    def wait_for_active(self, is_active: Callable[[int], bool]) -> int:
        def active() -> list[int]:
            time.sleep(0.2)  # Leave the CPU to the applications.
            return [member for member in MEMBERS if is_active(member)]

        return self.wait_until(active, "a member is active", FAILOVER_S)[0]

    def session_of(self, address: str, key: str) -> str | None:
        """Returns the holder of a key, once roost has a leader."""

        def read() -> Response | None:
            response = request(address, "GET", f"/v1/kv/{key}")
            return response if response.status == 200 else None

        response = self.wait_until(read, f"{key} can be read")
        assert response is not None
        return response.json()[0].get("Session")


class Vault(FailoverTest):
    token = ""

    def start_vault(self, member: int, consul: str) -> subprocess.Popen[bytes]:
        api, cluster = self.address(2 * member), self.address(2 * member + 1)
        config = {
            "storage": {"consul": {"address": consul, "path": self.prefix, "service": self.prefix}},
            "listener": {"tcp": {"address": api, "cluster_address": cluster, "tls_disable": True}},
            "api_addr": f"http://{api}",
            "cluster_addr": f"https://{cluster}",
            "disable_mlock": True,
        }
        (self.dir / f"vault{member}.json").write_text(json.dumps(config))

        # Without this variable, a library in Vault contacts the metadata services of cloud providers.
        command = [PROGRAMS / "vault", "server", f"-config=vault{member}.json"]
        process = self.spawn(f"vault{member}", *command, SNOWFLAKE_DISABLE_PLATFORM_DETECTION="true")
        self.wait_until(lambda: status_of(api, "/v1/sys/seal-status") == 200, "Vault listens", FAILOVER_S)
        return process

    def call(self, member: int, method: str, path: str, body: Any = None) -> Response:
        return request(self.address(2 * member), method, f"/v1/{path}", body, {"X-Vault-Token": self.token})

    def is_active(self, member: int) -> bool:
        return status_of(self.address(2 * member), "/v1/sys/health") == 200

    def write(self, member: int, path: str, body: Any) -> None:
        self.wait_until(lambda: self.call(member, "POST", path, body).status == 204, f"Vault writes {path}")

    def test_vault_fails_over_while_the_leader_is_killed(self) -> None:
        consul = self.start_load_balancer()
        processes = [self.start_vault(member, consul) for member in MEMBERS]
        keys = self.call(0, "PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1}).json()
        self.token = keys["root_token"]
        for member in MEMBERS:
            self.assertFalse(self.call(member, "PUT", "sys/unseal", {"key": keys["keys"][0]}).json()["sealed"])

        with self.never_two(self.is_active):
            active = self.wait_for_active(self.is_active)
            self.write(active, "sys/mounts/secret", {"type": "kv"})
            self.write(active, "secret/before", {"value": "1"})
            session = self.session_of(consul, f"{self.prefix}/core/lock")

            # The loss of roost's leader alone does not cost Vault its lock.
            doomed = leader()
            kill(doomed)
            self.write(active, "secret/during", {"value": "2"})
            self.assertEqual(self.session_of(consul, f"{self.prefix}/core/lock"), session)
            start(doomed)

            doomed = leader()
            self.kill_group(processes[active])
            kill(doomed)
            successor = self.wait_for_active(self.is_active)

        self.assertNotEqual(successor, active)
        self.write(successor, "secret/after", {"value": "3"})
        names = ["before", "during", "after"]
        values = [self.call(successor, "GET", f"secret/{name}").json()["data"]["value"] for name in names]
        self.assertEqual(values, ["1", "2", "3"])
        self.assertEqual(self.call(successor, "LIST", "secret").json()["data"]["keys"], sorted(names))


class Patroni(FailoverTest):
    def start_patroni(self, member: int, consul: str) -> subprocess.Popen[bytes]:
        api, postgres = self.address(2 * member), self.address(2 * member + 1)
        rules = ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"]
        config = {
            "scope": self.prefix,
            "name": f"member{member}",
            "consul": {"host": consul},
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": 30, "loop_wait": 2, "retry_timeout": 10}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "data_dir": str(self.dir / f"data{member}"),
                "bin_dir": str(PROGRAMS),
                "pgpass": str(self.dir / f"pgpass{member}"),
                "pg_hba": rules,
                "parameters": {"unix_socket_directories": "", "fsync": "off", "shared_buffers": "16MB"},
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            },
        }
        (self.dir / f"patroni{member}.yml").write_text(json.dumps(config))

        # PostgreSQL refuses to run as root. In a user namespace it has another id, but can still read its files.
        unprivileged = ["unshare", "--map-user=65534", "--map-group=65534"] if os.getuid() == 0 else []
        self.addCleanup(self.stop_postgres, member)
        return self.spawn(f"patroni{member}", *unprivileged, PATRONI, f"patroni{member}.yml")

    def stop_postgres(self, member: int) -> None:
        """Stops a member's PostgreSQL immediately. It is not in Patroni's process group."""
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            pid = (self.dir / f"data{member}" / "postmaster.pid").read_text().split()[0]
            os.kill(int(pid), signal.SIGQUIT)

    def is_primary(self, member: int) -> bool:
        return status_of(self.address(2 * member), "/primary") == 200

    def sql(self, member: int, statement: str) -> subprocess.CompletedProcess[str]:
        url = f"postgresql://postgres@{self.address(2 * member + 1)}/postgres"
        return self.run_command(PROGRAMS / "psql", "--no-align", "--tuples-only", "--command", statement, url)

    def rows(self, member: int) -> list[str]:
        time.sleep(0.2)  # Leave the CPU to the applications.
        return self.sql(member, "select n from t order by n").stdout.split()

    def test_patroni_fails_over_while_the_leader_is_killed(self) -> None:
        consul = self.start_load_balancer()
        processes = [self.start_patroni(member, consul) for member in MEMBERS]
        lock = f"service/{self.prefix}/leader"

        with self.never_two(self.is_primary):
            primary = self.wait_for_active(self.is_primary)
            replica = 1 - primary
            self.assertEqual(self.sql(primary, "create table t as select 1 as n").returncode, 0)
            self.wait_until(lambda: self.rows(replica) == ["1"], "the replica has the first row", FAILOVER_S)
            session = self.session_of(consul, lock)

            # The loss of roost's leader alone does not demote the primary.
            doomed = leader()
            kill(doomed)
            self.assertEqual(self.session_of(consul, lock), session)
            start(doomed)
            self.assertEqual(self.sql(primary, "insert into t values (2)").returncode, 0)
            self.wait_until(lambda: self.rows(replica) == ["1", "2"], "the replica has the second row")
            self.assertNotIn("demot", (self.dir / f"patroni{primary}.log").read_text().lower())

            doomed = leader()
            self.kill_group(processes[primary])
            self.stop_postgres(primary)
            kill(doomed)
            self.assertEqual(self.wait_for_active(self.is_primary), replica)

        self.wait_until(lambda: self.sql(replica, "insert into t values (3)").returncode == 0, "the successor writes")
        self.assertEqual(self.rows(replica), ["1", "2", "3"])


class OpenTofu(ProcessTest):
    def test_opentofu_stores_and_locks_its_state(self) -> None:
        tofu = PROGRAMS / "tofu"
        (self.dir / "main.tf").write_text(f"""
            terraform {{
              backend "consul" {{
                address = "{ADDRESSES[0]}"
                path    = "{self.prefix}/state"
              }}
            }}
            resource "terraform_data" "value" {{
              input = file("value.txt")
              provisioner "local-exec" {{
                command = "touch applying; until [ -e proceed ]; do sleep 0.1; done"
              }}
            }}
            output "length" {{
              value = length(terraform_data.value.output)
            }}
        """)
        (self.dir / "value.txt").write_text("small")
        self.output_of(tofu, "init")

        applying = self.spawn("apply", tofu, "apply", "-auto-approve")
        self.wait_until((self.dir / "applying").exists, "the first run is applying")
        self.assertIn("Error acquiring the state lock", self.run_command(tofu, "plan", "-no-color").stderr)
        (self.dir / "proceed").touch()
        self.wait_until(lambda: applying.poll() == 0, "the first run succeeds")

        state = request(ADDRESSES[1], "GET", f"/v1/kv/{self.prefix}/state?raw").json()
        self.assertEqual(state["outputs"]["length"]["value"], 5)

        # A state that is too large for one key is stored in pieces.
        (self.dir / "value.txt").write_text("x" * 400_000)
        self.output_of(tofu, "apply", "-auto-approve")
        self.assertEqual(self.output_of(tofu, "output", "length").strip(), "400000")
        self.assertIn("chunks", request(ADDRESSES[2], "GET", f"/v1/kv/{self.prefix}/state?raw").json())


class Traefik(ProcessTest):
    def route(self, path: str) -> None:
        for key, value in (("service", "ping@internal"), ("rule", f"Path(`{path}`)")):
            response = request(ADDRESSES[0], "PUT", f"/v1/kv/{self.prefix}/http/routers/r/{key}", value.encode())
            self.assertEqual(response.status, 200)

    def test_traefik_reloads_its_routes(self) -> None:
        web = self.address(0)
        self.route("/first")
        options = [
            "--global.checkNewVersion=false",
            "--global.sendAnonymousUsage=false",
            f"--entryPoints.web.address={web}",
            "--ping.manualRouting=true",
            f"--providers.consul.endpoints={ADDRESSES[1]}",
            f"--providers.consul.rootKey={self.prefix}",
        ]
        self.spawn("traefik", TRAEFIK, *options)
        self.wait_until(lambda: status_of(web, "/first") == 200, "Traefik has the first route")

        self.route("/second")
        self.wait_until(lambda: status_of(web, "/second") == 200, "Traefik has the second route")
        self.assertEqual(status_of(web, "/first"), 404)


if __name__ == "__main__":
    main()
