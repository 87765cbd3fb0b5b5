"""Consul's keys, sessions and locks with unmodified clients: the `consul` command and py-consul."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import consul
from consul_compared import Compared  # noqa: F401
from consul_support import ADDRESSES, CONSUL, ProcessTest, request
from dev_cluster import DevCluster
from suite import kill, leader, main


class Command(ProcessTest):
    def consul(self, server: int, *arguments: str) -> str:
        return self.output_of(CONSUL, *arguments, CONSUL_HTTP_ADDR=ADDRESSES[server - 1])

    def lines(self, name: str) -> list[str]:
        path = self.dir / name
        return path.read_text().splitlines() if path.exists() else []

    def test_consul_kv_writes_lists_exports_and_deletes(self) -> None:
        port, name = f"{self.prefix}/app/port", f"{self.prefix}/name"
        self.consul(1, "kv", "put", "-flags=42", port, "8080")
        self.consul(2, "kv", "put", name, "shop")
        self.assertEqual(self.consul(3, "kv", "get", port), "8080\n")
        self.assertEqual(self.consul(1, "kv", "get", "-keys", f"{self.prefix}/").split(), [f"{self.prefix}/app/", name])

        stale = [CONSUL, "kv", "put", "-cas", "-modify-index=1", port, "1"]
        self.assertIn("CAS failed", self.run_command(*stale, CONSUL_HTTP_ADDR=ADDRESSES[0]).stderr)

        exported = self.consul(2, "kv", "export", self.prefix)
        self.assertEqual([entry["flags"] for entry in json.loads(exported)], [42, 0])
        self.consul(3, "kv", "delete", "-recurse", self.prefix)
        self.assertEqual(json.loads(self.consul(1, "kv", "export", self.prefix)), [])
        self.consul(1, "kv", "import", exported)
        self.assertEqual(self.consul(2, "kv", "export", self.prefix), exported)

    def test_consul_watch_reports_changes_to_a_key_and_to_a_prefix(self) -> None:
        key = f"{self.prefix}/color"
        watches = {"key": ["-type=key", f"-key={key}"], "prefix": ["-type=keyprefix", f"-prefix={self.prefix}/"]}
        for name, options in watches.items():
            self.spawn(name, CONSUL, "watch", *options, f"cat >>{name}.out", CONSUL_HTTP_ADDR=ADDRESSES[1])

        for value, encoded in (("red", "cmVk"), ("blue", "Ymx1ZQ==")):
            self.consul(1, "kv", "put", key, value)
            for name in ("key.out", "prefix.out"):
                self.wait_until(lambda: encoded in "".join(self.lines(name)), f"{name} has {value}")  # noqa: B023

    def test_consul_lock_has_one_holder_while_the_leader_is_killed(self) -> None:
        doomed = leader()
        survivors = [address for server, address in enumerate(ADDRESSES, 1) if server != doomed]

        def contend(name: str, address: str) -> subprocess.Popen[bytes]:
            wait = f"until [ -e {name}.stop ]; do sleep 0.1; done"
            script = f"echo {name} starts >>order; {wait}; echo {name} ends >>order"
            # The retries outlast an election on a busy machine.
            options = ["-monitor-retry=60", self.prefix, script]
            return self.spawn(name, CONSUL, "lock", *options, CONSUL_HTTP_ADDR=address)

        first = contend("a", survivors[0])
        self.wait_until(lambda: self.lines("order"), "the first contender holds the lock")
        kill(doomed)
        self.wait_until(lambda: request(survivors[1], "PUT", f"/v1/kv/{self.prefix}/x").status == 200, "a new leader")

        second = contend("b", survivors[1])
        self.wait_until(lambda: len(request(survivors[0], "GET", "/v1/session/list").json()) >= 2, "both contend")
        for name, process in (("a", first), ("b", second)):
            (self.dir / f"{name}.stop").touch()
            self.wait_until(lambda: process.poll() is not None, f"{name} ends")  # noqa: B023
        self.assertEqual(self.lines("order"), ["a starts", "a ends", "b starts", "b ends"])


class PyConsul(ProcessTest):
    def client(self, server: int) -> consul.Consul:
        host, port = ADDRESSES[server - 1].split(":")
        return consul.Consul(host=host, port=int(port))

    def test_a_key_is_deleted_when_its_session_expires(self) -> None:
        first, second = self.client(1), self.client(2)
        key = f"{self.prefix}/leader"

        # py-consul refuses a TTL this short. On a busy machine, the session may end before it has the lock.
        def acquire() -> bool:
            settings = {"TTL": "1s", "Behavior": "delete", "LockDelay": "0s"}
            session = request(ADDRESSES[0], "PUT", "/v1/session/create", settings).json()["ID"]
            return request(ADDRESSES[0], "PUT", f"/v1/kv/{key}?acquire={session}", b"a").body == b"true"

        self.wait_until(acquire, "the first session has the lock")
        index, entry = second.kv.get(key)
        while entry is not None:
            index, entry = second.kv.get(key, index=index)

        session = second.session.create(name="successor")
        self.assertTrue(second.kv.put(key, "b", acquire=session))
        self.assertEqual(first.kv.get(key)[1]["Session"], session)
        self.assertEqual(first.session.renew(session)["Name"], "successor")
        self.assertTrue(first.session.destroy(session))
        self.assertIsNone(second.session.info(session)[1])


class Dns(ProcessTest):
    def test_an_instance_with_a_warning_has_its_warning_weight(self) -> None:
        cluster = DevCluster(1)
        self.addCleanup(cluster.stop)
        address = cluster.ready["consul"].removeprefix("http://")
        host, dns_port = cluster.ready["dns"].split(":")

        for port, status in ((8001, "passing"), (8002, "warning")):
            check = {"CheckID": f"{self.prefix}-{port}", "TTL": "10m", "Status": status}
            service = {"Name": self.prefix, "ID": f"{self.prefix}-{port}", "Address": "192.0.2.7", "Port": port}
            service |= {"Weights": {"Passing": 15, "Warning": 3}, "Check": check}
            self.assertEqual(request(address, "PUT", "/v1/agent/service/register", service).status, 200)

        def weights() -> dict[str, str]:
            name = f"{self.prefix}.service.consul"
            records = self.output_of("dig", "+short", f"@{host}", "-p", dns_port, name, "SRV")
            return {fields[2]: fields[1] for fields in map(str.split, records.splitlines())}

        self.wait_until(lambda: weights() == {"8001": "65535", "8002": "13107"}, "a fifth of the weight")
        request(address, "PUT", f"/v1/agent/check/pass/{self.prefix}-8002")
        self.wait_until(lambda: weights() == {"8001": "65535", "8002": "65535"}, "equal weights")


class WithoutQuorum(ProcessTest):
    def test_a_node_without_a_quorum_does_not_confirm_a_lock(self) -> None:
        survivor = leader()
        address, path = ADDRESSES[survivor - 1], f"/v1/kv/{self.prefix}"
        session = request(address, "PUT", "/v1/session/create", {"TTL": "10m"}).json()["ID"]
        self.assertEqual(request(address, "PUT", f"{path}?acquire={session}").body, b"true")
        index = request(address, "GET", path).index

        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(request, address, "GET", f"{path}?index={index}")
            for server in {1, 2, 3} - {survivor}:
                kill(server)
            self.assertEqual(waiting.result().status, 500)

        for method, target in (("GET", path), ("PUT", path), ("PUT", f"/v1/session/renew/{session}")):
            self.assertEqual(request(address, method, target).status, 500, f"{method} {target}")
        stale = request(address, "GET", f"{path}?stale")
        self.assertEqual((stale.json()[0]["Session"], stale.headers["X-Consul-KnownLeader"]), (session, "false"))


if __name__ == "__main__":
    main()
