"""Clients of Nacos, unmodified: the official one for Python by gRPC, and that for Node.js by HTTP, also while the leader is killed and while
a node hangs."""

import asyncio
import contextlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import unittest
import urllib.parse

from v2.nacos import (
    ClientConfigBuilder,
    DeregisterInstanceParam,
    NacosNamingService,
    RegisterInstanceParam,
    SubscribeServiceParam,
)

from dev_cluster import DevCluster
from eureka import HERE, SERVERS, WORK, Script, ask, providers
from suite import HTTP_ADDRESSES, kill, leader, main, start, wait_for

ADDRESSES = os.environ["ROOST_NACOS"].split(",")


def python_program(name, port, other, addresses=ADDRESSES, env=None):
    return Script(sys.executable, str(HERE / "nacos_program.py"), name, str(port), other, *addresses, env=env)


def node_program(name, port, other, **variables):
    environment = {"NODE_PATH": str(WORK / "node/node_modules"), **variables}
    return Script("node", str(HERE.parent / "node/nacos.js"), name, str(port), other, *ADDRESSES, env=environment)


def incarnations(*services):
    return {one["id"]: one["incarnation"] for service in services for one in providers(service).values()}


def change(address, method, port, service="RED@@halves"):
    """Registers or deregisters an instance, as clients of version 1 do. It needs no heartbeats for a while."""
    metadata = json.dumps({f"preserved.{time}.timeout": "100000" for time in ("heart.beat", "ip.delete")})
    fields = {"serviceName": service, "ip": "127.0.0.1", "port": port, "metadata": metadata}
    fields = urllib.parse.urlencode(fields)
    assert ask(address, f"/nacos/v1/ns/instance?{fields}", method) == (200, "ok")


def listed(address):
    """Returns the ports of the instances of `halves`."""
    answer = ask(address, "/nacos/v1/ns/instance/list?serviceName=RED@@halves")
    return sorted(one["port"] for one in json.loads(answer[1])["hosts"]) if answer and answer[0] == 200 else []


class Nacos(unittest.TestCase):
    def test_programs_find_each_other_and_stay_registered_while_the_leader_is_killed(self):
        python, node = python_program("py-cart", 9101, "js-cart"), node_program("js-cart", 9102, "py-cart")
        try:
            wait_for(lambda: "listed 127.0.0.1:9102" in python.lines, f"{python.lines}")
            wait_for(lambda: "listed 127.0.0.1:9101" in node.lines, f"{node.lines}")
            [cart] = providers("py-cart").values()
            self.assertEqual((cart["weight"], cart["metadata"]), (150, {"zone": "a"}))
            before = incarnations("py-cart", "js-cart")
            self.addCleanup(start, *SERVERS)
            kill(leader())
            late = python_program("late-cart", 9103, "py-cart")
            try:
                wait_for(lambda: "listed 127.0.0.1:9101" in late.lines, f"{late.lines}")
                self.assertEqual(incarnations("py-cart", "js-cart"), before)
            finally:
                late.end()
            self.assertFalse([line for line in python.lines + node.lines if line == "listed"], "an empty list")
        finally:
            python.end()
            node.end()
        self.assertEqual(incarnations("py-cart", "js-cart", "late-cart"), {})

    def test_a_heartbeat_makes_an_instance_healthy(self) -> None:
        node = node_program("js-beat", 9104, "js-beat", NACOS_UNHEALTHY="yes")
        self.addCleanup(node.end)
        wait_for(lambda: "listed 127.0.0.1:9104" in node.lines, "a healthy instance")

    def test_a_mirror_shows_both_halves_of_a_fleet_to_each_other(self):
        # Another cluster stands for the old servers: the mirror uses the same protocol for both.
        old, mirror, here = DevCluster(1), None, ADDRESSES[0]
        try:
            there = old.ready["nacos"]
            command = ["roost", "mirror", "--nacos", f"http://{there}/nacos", "--to", ",".join(ADDRESSES)]
            for address, port in (there, 9111), (there, 9112), (here, 9113):
                change(address, "POST", port)
            mirror = subprocess.Popen(command, stdout=subprocess.DEVNULL)
            wait_for(lambda: listed(here) == listed(there) == [9111, 9112, 9113], "the same list on both sides")
            change(there, "DELETE", 9111)
            wait_for(lambda: listed(here) == listed(there) == [9112, 9113], "the end of a copy")
        finally:
            if mirror is not None:
                mirror.terminate()
                mirror.wait(30)
            change(here, "DELETE", 9113)
            old.stop()


class PersistentInstances(unittest.IsolatedAsyncioTestCase):
    async def connect(self, namespace: str) -> NacosNamingService:
        directory = self.enterContext(tempfile.TemporaryDirectory())
        builder = ClientConfigBuilder().server_address(",".join(ADDRESSES)).cache_dir(directory).log_dir(directory)
        naming = await NacosNamingService.create_naming_service(builder.namespace_id(namespace).build())
        self.addAsyncCleanup(naming.shutdown)
        return naming

    async def test_a_persistent_instance_that_uses_udp_stays_healthy(self) -> None:
        naming = await self.connect("public")

        # Without `listen`, the TCP port of the same number stays reserved, and refuses connections.
        reserved = self.enterContext(socket.socket())
        reserved.bind(("127.0.0.1", 0))
        instance = {"service_name": "syslog", "ip": "127.0.0.1", "port": reserved.getsockname()[1], "ephemeral": False}
        await naming.register_instance(RegisterInstanceParam(**instance))
        self.addAsyncCleanup(naming.deregister_instance, DeregisterInstanceParam(**instance))

        def is_protected() -> bool:
            listed = json.loads(ask(ADDRESSES[0], "/nacos/v1/ns/instance/list?serviceName=syslog")[1])
            return listed["reachProtectionThreshold"] and listed["hosts"][0]["healthy"]

        await asyncio.to_thread(wait_for, is_protected, "the instance is healthy although its probe has failed")

    async def test_a_persistent_instance_in_a_namespace_is_unhealthy_once_its_port_is_closed(self) -> None:
        naming = await self.connect("dev")

        server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        instance = {"service_name": "db", "ip": "127.0.0.1", "port": server.getsockname()[1], "ephemeral": False}

        # A closed port counts only once a probe has found it open, which is when this instance becomes healthy.
        await naming.register_instance(RegisterInstanceParam(**instance, healthy=False))
        self.addAsyncCleanup(naming.deregister_instance, DeregisterInstanceParam(**instance))

        health: list[bool] = []

        async def record(instances: list) -> None:
            health[:] = [one.healthy for one in instances]

        await naming.subscribe(SubscribeServiceParam(service_name="db", subscribe_callback=record))
        await asyncio.to_thread(wait_for, lambda: health == [True], "a healthy instance")
        server.close()
        await asyncio.to_thread(wait_for, lambda: health == [False], "an unhealthy instance")

    def test_a_persistent_instance_that_dies_with_the_leader_is_unhealthy(self) -> None:
        def set_mode(mode: str) -> None:
            subprocess.run(["roost", "mode", mode, "--reason", "test"], stdin=subprocess.DEVNULL, capture_output=True, check=True)

        # In protective mode, a liveness probe would hide the instance first.
        self.addCleanup(set_mode, json.loads(ask(HTTP_ADDRESSES[0], "/v1/mode")[1])["mode"])
        set_mode("strict")

        server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        port = server.getsockname()[1]
        instance = f"/nacos/v1/ns/instance?serviceName=cache&ip=127.0.0.1&port={port}&ephemeral=false"
        wait_for(lambda: ask(ADDRESSES[0], instance, "POST") == (200, "ok"), "a registration")
        self.addCleanup(ask, ADDRESSES[0], instance, "DELETE")

        # Only the leader keeps connecting, every 5 s. A long pause shows that the followers are done.
        server.settimeout(4)
        with contextlib.suppress(TimeoutError):
            while True:
                server.accept()[0].close()

        self.addCleanup(start, *SERVERS)
        kill(leader())
        server.close()

        def is_unhealthy(address: str) -> bool:
            status, text = ask(address, "/nacos/v1/ns/instance/list?serviceName=cache") or (0, "")
            return status == 200 and [host["healthy"] for host in json.loads(text)["hosts"]] == [False]

        wait_for(lambda: any(map(is_unhealthy, ADDRESSES)), "an unhealthy instance")


if __name__ == "__main__":
    sys.exit(main())
