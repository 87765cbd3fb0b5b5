"""Programs with all clients of Nacos, unmodified, find each other while the leader is killed and while a node hangs, and with TLS and logins:
the official clients for Python and Rust and `nacos_rust_client` by gRPC, and that for Node.js by HTTP."""

import contextlib
import os
import pathlib
import socket
import subprocess
import unittest

from dev_cluster import DevCluster
from eureka import SERVERS, WORK, Script, counted, providers
from nacos_clients import ADDRESSES, change, node_program, python_program
from suite import HTTP_ADDRESSES, control, kill, leader, main, start, wait_for

# The client for Python looks only every 30 s whether it has to subscribe again.
MOVED_S = 60
WITHOUT_RUST = "ROOST_WITHOUT_RUST" in os.environ


def rust_program(which):
    def program(name, port, other, addresses=ADDRESSES, env=None):
        # The official client always uses TLS. For logins, it has the system's authorities.
        authority = (env or os.environ).get("NACOS_CLIENT_TLS_CA_CERT", os.environ["ROOST_CA"])
        env = {"NACOS_CLIENT_TLS_CA_CERT": authority, "SSL_CERT_FILE": authority, **(env or {})}
        return Script(str(WORK / "rust/debug/nacos"), which, name, str(port), other, ",".join(addresses), env=env)

    return program


def incarnations(service):
    return {one["id"]: one["incarnation"] for one in providers(service).values()}


class Fleet:
    """Programs that register instances of one service and follow it."""

    def __init__(self, service, kinds, **options):
        # The registry asks whether the ports of its instances still accept connections.
        self.listeners = [socket.create_server(("127.0.0.1", 0)) for _ in kinds]
        ports = [listener.getsockname()[1] for listener in self.listeners]
        self.addresses = {f"127.0.0.1:{port}" for port in ports}
        self.programs = [kind(service, port, service, **options) for kind, port in zip(kinds, ports)]

    def wait_until_listed(self, addresses):
        for program in self.programs:
            listed = lambda: program.lines and set(program.lines[-1].split()[1:]) == addresses
            wait_for(listed, f"{sorted(addresses)}: {program.process.args}: {program.lines[-5:]}", MOVED_S)

    def end_last(self):
        self.programs.pop().end()
        with self.listeners.pop() as listener:
            self.addresses.remove(f"127.0.0.1:{listener.getsockname()[1]}")

    def stop(self):
        # All of them end, even if one does not do so in time.
        with contextlib.ExitStack() as ends:
            for listener in self.listeners:
                ends.callback(listener.close)
            for program in self.programs:
                ends.callback(program.end)


class Clients(unittest.TestCase):
    def test_programs_stay_registered_while_the_leader_is_killed_and_a_node_hangs(self):
        kinds = python_program, node_program, rust_program("official"), rust_program("other")
        if WITHOUT_RUST:
            kinds = python_program, node_program, node_program
        fleet = Fleet("carts", kinds)
        try:
            fleet.wait_until_listed(fleet.addresses)
            before, seen = incarnations("carts"), [len(program.lines) for program in fleet.programs]
            self.addCleanup(start, *SERVERS)
            dead = leader()
            kill(dead)
            alive = ADDRESSES[dead % len(SERVERS)]
            change(alive, "POST", 9, "carts")
            fleet.wait_until_listed(fleet.addresses | {"127.0.0.1:9"})
            start(*SERVERS)
            self.assertLessEqual(before.items(), incarnations("carts").items())

            # `nacos_rust_client` 0.3 waits for the answer of a node that hangs for as long as its connection exists.
            fleet.end_last()
            clients = counted("roost_nacos_clients")
            hanging = HTTP_ADDRESSES.index(max(clients, key=clients.get)) + 1
            control("POST", f"/pause?server={hanging}")
            try:
                change(ADDRESSES[hanging % len(SERVERS)], "DELETE", 9, "carts")
                fleet.wait_until_listed(fleet.addresses)
            finally:
                control("POST", f"/resume?server={hanging}")
            self.assertLessEqual(incarnations("carts").items(), before.items())
            for program, begin in zip(fleet.programs, seen):
                incomplete = [line for line in program.lines[begin:] if not fleet.addresses <= set(line.split())]
                self.assertEqual(incomplete, [], program.process.args)
        finally:
            fleet.stop()
        self.assertEqual(incarnations("carts"), {})

    def test_programs_use_tls_and_log_in(self):
        cluster = DevCluster(1, "--secure")
        self.addCleanup(cluster.stop)
        ready = cluster.ready
        env = {"ROOST_ENDPOINTS": ",".join(ready["endpoints"]), "ROOST_CA": ready["ca"], "ROOST_AUTH": ready["auth"]}

        def roost(*command, **options):
            subprocess.run(["roost", *command], env=os.environ | env, check=True, stdout=subprocess.DEVNULL, timeout=60, **options)

        certificates = pathlib.Path(cluster.dir.name, "certs")
        roost("cert", "client", "--dir", str(certificates), "machine")
        roost("access", "user", "cart", "--password-file", "-", input=b"correct horse\n")
        roost("access", "grant", "register", "/services/**", "--to", "user:cart")
        login = {"NACOS_CLIENT_TLS_CA_CERT": ready["ca"], "NACOS_CLIENT_USERNAME": "cart", "NACOS_CLIENT_PASSWORD": "correct horse"}
        login["NACOS_CERTIFICATE"] = str(certificates / "machine")
        kinds = [(python_program, "https://")]
        if not WITHOUT_RUST:
            kinds.append((rust_program("official"), ""))
        for kind, scheme in kinds:
            fleet = Fleet("carts", [kind], addresses=[scheme + ready["nacos"]], env=login)
            try:
                fleet.wait_until_listed(fleet.addresses)
            finally:
                fleet.stop()


if __name__ == "__main__":
    main()
