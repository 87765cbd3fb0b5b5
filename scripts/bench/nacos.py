#!/usr/bin/env python3
"""How many clients of Nacos three servers of roost can serve, and how many those of r-nacos.

    cargo build --profile dist && scripts/bench/nacos.py --binary target/dist/roost --rnacos ~/.cargo/bin/rnacos

10,000 clients connect at the same moment by gRPC. Each registers an instance, and follows one service, which is the same for all. Then an
instance of that service changes, again and again. One server is killed, and its clients go to the others. At last all servers are killed and
started again. Like the official clients, they repeat everything on a new connection, and give a sign of life every 5 s. Prints a table.
"""

import argparse
import asyncio
import collections
import json
import os
import pathlib
import re
import select
import statistics
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "clients"))
import ensemble  # noqa: E402
import grpc_clients as grpc  # noqa: E402
from servers import cpu_s  # noqa: E402

# The service that all clients follow. So many of them have an instance of it, the others of one of `SERVICES`.
FOLLOWED, INSTANCES = "followed", 10
SERVICES = 1_000
CHANGES = 20
# The stream on which the server sends lists by itself.
TALK = 3
ALIVE_S = 5
IDLE_S = 10
# The pause after a change, in which the servers process the acknowledgements.
SETTLE_S = 0.5
# The interval at which the sockets are read during a change, so that the servers need not wake this process for each push.
POLL_S = 0.002


def payload(kind, fields):
    value = json.dumps(fields, separators=(",", ":")).encode()
    return grpc.field(2, grpc.field(3, kind.encode())) + grpc.field(3, grpc.field(2, value))


class Client(grpc.Client):
    pause_s = 0.1
    weight = 1.0

    def opening(self):
        self.stream, self.pending = 1, [self.follow, self.register]
        return grpc.call(1, b"/Request/request", payload("ServerCheckRequest", {}), grpc.END)

    def ask(self, kind, fields):
        self.stream += 2
        fields |= {"namespace": "public", "groupName": "DEFAULT_GROUP", "module": "naming"}
        self.transport.write(grpc.call(self.stream, b"/Request/request", payload(kind, fields), grpc.END))

    def register(self):
        service = FOLLOWED if self.number < INSTANCES else f"s-{self.number % SERVICES}"
        host = f"192.0.2.{self.number % 250}"
        instance = {"ip": host, "port": 1_000 + self.number, "weight": self.weight, "metadata": {"language": "java"}}
        instance |= {"healthy": True, "enabled": True, "ephemeral": True, "clusterName": "DEFAULT"}
        self.ask("InstanceRequest", {"serviceName": service, "type": "registerInstance", "instance": instance})

    def follow(self):
        self.ask("SubscribeServiceRequest", {"serviceName": FOLLOWED, "subscribe": True, "clusters": ""})

    def live(self, transport):
        if transport is self.transport and not transport.is_closing():
            self.ask("HealthCheckRequest", {})
            asyncio.get_running_loop().call_later(ALIVE_S, self.live, transport)

    def receive(self, stream, data):
        loop = asyncio.get_running_loop()
        if stream == TALK:
            if b"NotifySubscriberRequest" in data:
                self.load.note_list(self, data)
            request = re.search(rb'"requestId":"(\w+)"', data)
            if request:
                answer = payload("NotifySubscriberResponse", {"resultCode": 200, "requestId": request[1].decode()})
                self.transport.write(grpc.frame(grpc.DATA, 0, TALK, grpc.message(answer)))
        elif b"ErrorResponse" in data:
            self.load.refused[re.search(rb'"errorCode":(\d+)', data)[1].decode()] += 1
            self.transport.abort()
        elif stream == 1:
            setup = payload("ConnectionSetupRequest", {"clientVersion": "Nacos-Java-Client:v2.4.3", "labels": {}})
            self.stream = TALK
            self.transport.write(grpc.call(TALK, b"/BiRequestStream/requestBiStream", setup))
            # The official clients wait so long, because this has no answer.
            loop.call_later(0.1, self.proceed, self.transport)
        else:
            self.proceed(self.transport)

    def proceed(self, transport):
        if transport is not self.transport or transport.is_closing() or self.got_s:
            return
        if self.pending:
            return self.pending.pop()()
        self.got_s = time.monotonic()
        asyncio.get_running_loop().call_later(ALIVE_S, self.live, transport)


class Load(grpc.Load):
    def __init__(self, addresses, clients):
        super().__init__(addresses, Client, clients)
        self.refused, self.fewest = collections.Counter(), INSTANCES

    def note_list(self, client, data):
        """Notes the shortest list."""
        if client.got_s:
            self.fewest = min(self.fewest, data.count(b'"ip":'))

    def time_push(self, provider: Client, awaited: bytes) -> float:
        """Registers the provider's instance, and returns the seconds until every client has received `awaited`.

        Parsing and acknowledging a push takes this one thread longer than a server needs to send it. The bytes are therefore
        only collected while the clock runs, and the clients process them afterwards."""
        clients = {client.transport.get_extra_info("socket").fileno(): client for client in self.clients}
        received = dict.fromkeys(clients, b"")
        waiting = set(clients)

        with select.epoll() as sockets:
            for descriptor in clients:
                sockets.register(descriptor, select.EPOLLIN)

            since = time.monotonic()
            provider.register()
            while waiting:
                if time.monotonic() > since + grpc.LIMIT_S:
                    raise SystemExit(f"bench: after {grpc.LIMIT_S} s, {len(waiting)} clients have not received the change")
                time.sleep(POLL_S)
                for descriptor, _ in sockets.poll(0, len(clients)):
                    data = os.read(descriptor, 1 << 16)
                    if not data:
                        raise SystemExit("bench: a server closed a connection during a change")
                    received[descriptor] += data
                    if awaited in received[descriptor]:
                        waiting.discard(descriptor)
            took_s = time.monotonic() - since

        for descriptor, data in received.items():
            clients[descriptor].data_received(data)
        return took_s

    async def change(self):
        """Changes an instance, and waits until all clients know it. Returns how long that took, ms."""
        provider = self.clients[1]
        provider.weight += 1
        took_s = self.time_push(provider, f'"weight":{provider.weight}'.encode())
        await asyncio.sleep(SETTLE_S)
        return took_s * 1e3


class Rnacos(ensemble.Ensemble):
    """r-nacos with its defaults."""

    kind = "r-nacos"

    def configure(self, server):
        pass

    def command(self, server):
        settings = {
            "SDK_HOST": ensemble.HOST,
            "CONSOLE_HOST": ensemble.HOST,
            "HTTP_PORT": self.second_ports[server],
            "GRPC_PORT": self.client_ports[server],
            "HTTP_CONSOLE_PORT": 0,
            "RAFT_NODE_ID": server,
            "RAFT_NODE_ADDR": f"{ensemble.HOST}:{self.client_ports[server]}",
            "RAFT_AUTO_INIT": str(server == 1).lower(),
            "DATA_DIR": self.home(server) / "data",
        }
        # The log level is the one that its manual recommends for clusters.
        return ["env", "-i", "RUST_LOG=warn", *(f"RNACOS_{name}={value}" for name, value in settings.items()), self.binary]

    def is_serving(self, server):
        return self.ask(server, "GET", "/nacos/v1/raft/metrics") is not None

    def unite(self):
        for server in ensemble.SERVERS:
            self.wait_until_serving(server)
        for server in ensemble.SERVERS[1:]:
            while self.ask(1, "POST", "/nacos/v1/raft/joinnode", [server, f"{ensemble.HOST}:{self.client_ports[server]}"]) is None:
                time.sleep(0.1)


async def measure(servers, ports, clients):
    """Returns the figures of a system by their names."""
    load = Load([(ensemble.HOST, ports[n]) for n in ensemble.SERVERS], clients)
    pids = [servers.processes[n].pid for n in ensemble.SERVERS]
    before_kb, before_s, since = sum(map(grpc.resident_kb, pids)), cpu_s(pids), time.monotonic()
    figures = {}

    def note(name, value):
        print(f"{servers.kind}: {name}: {value}", file=sys.stderr, flush=True)
        figures[name] = value

    async def all_here(name, condition):
        took = await load.until(condition, since)
        note(f"{name}, s", f"{took:.1f}")

    for client in load.clients:
        load.start(client)
    await all_here("all have registered and have their lists", lambda client: client.got_s)
    note("processor time for this, s", f"{cpu_s(pids) - before_s:.1f}")
    note("memory for a client, kB", f"{(sum(map(grpc.resident_kb, pids)) - before_kb) / clients:.0f}")
    before_s = cpu_s(pids)
    await asyncio.sleep(IDLE_S)
    idle_share = (cpu_s(pids) - before_s) / IDLE_S
    note("processor time while nothing changes, % of a core", f"{idle_share * 100:.0f}")
    before_s, since = cpu_s(pids), time.monotonic()
    delays = [await load.change() for _ in range(CHANGES)]
    note("a change reaches all: median, max ms", f"{statistics.median(delays):.0f}, {max(delays):.0f}")
    heartbeats_s = idle_share * (time.monotonic() - since)
    note("processor time for a change, s", f"{(cpu_s(pids) - before_s - heartbeats_s) / CHANGES:.2f}")
    load.fewest, since = INSTANCES, time.monotonic()
    await asyncio.to_thread(servers.kill, 1)
    await all_here("after the death of a server, all are back", lambda client: client.got_s and client.server != 0)
    note("living instances that lists lacked meanwhile", f"{INSTANCES - load.fewest} of {INSTANCES}")
    for server in ensemble.SERVERS:
        servers.kill(server)
    since = time.monotonic()
    await load.until(lambda client: not client.got_s, since)
    for server in ensemble.SERVERS:
        servers.spawn(server)
    await all_here("after a restart of all servers, all are back", lambda client: client.got_s)
    note("refused requests", ", ".join(f"{count} with {code}" for code, count in load.refused.items()) or "none")
    load.is_over = True
    return figures


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", help="roost")
    parser.add_argument("--rnacos", help="r-nacos, the program of the crate rnacos")
    parser.add_argument("--clients", type=int, default=10_000)
    args = parser.parse_args()
    if not (args.binary or args.rnacos):
        parser.error("name the programs to measure: --binary, --rnacos or both")
    columns = {}
    with tempfile.TemporaryDirectory(prefix="bench-nacos-") as parent:
        systems = []
        if args.binary:
            roost = ensemble.Roost(f"{parent}/roost", False, args.binary)
            systems.append((roost, {n: port + ensemble.GRPC_ABOVE for n, port in roost.nacos_ports.items()}))
        if args.rnacos:
            rnacos = Rnacos(f"{parent}/rnacos", True, args.rnacos)
            systems.append((rnacos, rnacos.client_ports))
        for servers, ports in systems:
            try:
                servers.start_all()
                columns[servers.kind] = asyncio.run(measure(servers, ports, args.clients))
            finally:
                servers.stop_all()
    print("| |", " | ".join(columns), "|\n|---|" + "---|" * len(columns))
    for name in next(iter(columns.values())):
        print(f"| {name} |", " | ".join(str(column[name]) for column in columns.values()), "|")


if __name__ == "__main__":
    main()
