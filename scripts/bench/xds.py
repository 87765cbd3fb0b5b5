#!/usr/bin/env python3
"""How many gRPC programs can follow services by xDS.

    cargo build --profile dist && scripts/bench/xds.py --binary target/dist/roost

Three servers have 1,000 services with 10 instances each. 10,000 clients connect at the same moment, and each follows one service. Then
instances change, one after the other. At last a server is killed, and its clients go to the others within a second, as those of gRPC do.
The clients speak HTTP/2 as far as they need it. Prints how long all of this takes, and how much memory a stream needs.
"""

import argparse
import asyncio
import functools
import pathlib
import statistics
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "clients"))
import ensemble  # noqa: E402
import grpc_clients as grpc  # noqa: E402

METHOD = b"/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"
KIND = b"type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
INSTANCES = 10
CHANGES = 200


class Client(grpc.Client):
    """A program that follows one of these services."""

    def __init__(self, services, load, number):
        super().__init__(load, number)
        self.service = f"s-{number % services}"

    def opening(self):
        return grpc.call(1, METHOD, grpc.field(3, self.service.encode()) + grpc.field(4, KIND))

    def receive(self, _stream, _payload):
        self.got_s = time.monotonic()


def put(servers, service, instance, weight):
    """Registers an instance, or changes it."""
    path = f"/v1/znodes/services/{service}/providers/{instance}"
    data = {"host": f"10.0.0.{instance}", "port": 8080, "weight": weight}
    method, query = ("POST", "?parents=true") if weight == 100 else ("PUT", "")
    status, answer = servers.ask(1, method, path + query, data)
    assert status < 300, answer


async def measure(servers, clients, services):
    for service in range(services):
        for instance in range(1, INSTANCES + 1):
            put(servers, f"s-{service}", instance, 100)
    addresses = [(ensemble.HOST, servers.xds_ports[n]) for n in ensemble.SERVERS]
    load = grpc.Load(addresses, functools.partial(Client, services), clients)
    pids = [servers.processes[n].pid for n in ensemble.SERVERS]
    before_kb = sum(map(grpc.resident_kb, pids))
    since = time.monotonic()
    for client in load.clients:
        load.start(client)
    took = await load.until(lambda client: client.got_s, since)
    print(f"all {clients} clients have their lists after {took:.1f} s", flush=True)
    print(f"memory of a stream: {(sum(map(grpc.resident_kb, pids)) - before_kb) / clients:.1f} kB", flush=True)
    delays = []
    for change in range(CHANGES):
        service = f"s-{change % services}"
        followers = [client for client in load.clients if client.service == service]
        since = time.monotonic()
        await asyncio.to_thread(put, servers, service, 1, 101 + change)
        while not all(client.got_s >= since for client in followers):
            await asyncio.sleep(0.001)
        delays.append((max(client.got_s for client in followers) - since) * 1e3)
    delays.sort()
    last = delays[len(delays) * 99 // 100]
    print(f"a change reaches all followers after {statistics.median(delays):.0f} ms, 99 % after {last:.0f} ms", flush=True)
    since = time.monotonic()
    await asyncio.to_thread(servers.kill, 1)
    took = await load.until(lambda client: client.got_s and client.server != 0, since)
    print(f"after the death of a server, all have their lists again after {took:.1f} s", flush=True)
    load.is_over = True


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True)
    parser.add_argument("--clients", type=int, default=10_000)
    parser.add_argument("--services", type=int, default=1_000)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-xds-") as parent:
        servers = ensemble.Roost(f"{parent}/servers", False, args.binary)
        try:
            servers.start_all()
            asyncio.run(measure(servers, args.clients, args.services))
        finally:
            servers.stop_all()


if __name__ == "__main__":
    main()
