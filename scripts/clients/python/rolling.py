"""Restarts instances in turn by the steps in docs/guides/TRAFFIC.md, while a consumer of each kind calls them. No call may fail.

All consumers run side by side against the same restarts. The Rust SDK has its own test in tests/blackbox/drain.rs.
"""

import contextlib
import functools
import json
import subprocess
import sys
import threading
import time
import unittest
import urllib.error
import urllib.request
from concurrent import futures
from typing import ClassVar

from rolling_consumers import CONSUMERS, HERE, Call, Site, ask, kill
from suite import PATIENCE_S, main, wait_for

# Covers the polling intervals of HAProxy and Eureka, and requests that are slow on a busy machine.
GRACE_S = 5
CALL_INTERVAL_S = 0.02
# Like rolling_server.py, a server that registers itself needs a while to open its port.
STARTUP_S = 2
# The first requests wait for a dozen programs to start.
START_S = 4 * PATIENCE_S

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Instance:
    """One instance of `service`. Subclasses start and stop it as the manual describes."""

    address: str

    def __init__(self, site: Site, service: str) -> None:
        self.site = site
        self.service = service

    def start(self) -> None:
        raise NotImplementedError

    def stop(self) -> None:
        raise NotImplementedError

    def is_up(self) -> bool:
        url = f"{self.site.ready['endpoints'][0]}/v1/services/{self.service}"
        try:
            with HTTP.open(url, timeout=PATIENCE_S) as response:
                up = [each for each in json.load(response)["providers"] if each["status"] == "up"]
        except urllib.error.HTTPError:
            return False
        return self.address in [f"{each['host']}:{each['port']}" for each in up]

    def start_and_wait(self) -> None:
        self.start()
        wait_for(self.is_up, f"{self.address} is up", START_S)


class WrappedInstance(Instance):
    """A server under `roost run`, which drains it on SIGTERM."""

    def __init__(self, site: Site, service: str, protocol: str) -> None:
        super().__init__(site, service)
        port = site.ports.pop()
        self.address = f"127.0.0.1:{port}"
        self.server = [sys.executable, HERE / "rolling_server.py", protocol, port]

    def start(self) -> None:
        self.process = self.site.spawn(
            *("roost", "--json", "run", "--service", self.service, "--addr", self.address, "--timeout-ms", 60_000),
            *("--check", "tcp", "--check-interval", "200ms", "--check-timeout", f"{PATIENCE_S}s"),
            *("--drain-timeout", f"{PATIENCE_S}s", "--drain-grace", f"{GRACE_S}s", "--", *self.server),
            stderr=subprocess.PIPE,
        )

    def stop(self) -> None:
        self.process.terminate()
        _, log = self.process.communicate(timeout=START_S)
        assert "not_drained" not in log, log


class EtcdInstance(Instance):
    """A server that registers itself, and is drained with `roost drain` as a `preStop` hook would do it."""

    def start(self) -> None:
        self.process = self.site.etcd_program()
        time.sleep(STARTUP_S)
        self.address = ask(self.process, "start")

    def stop(self) -> None:
        drain = ["roost", "--json", "--timeout", f"{PATIENCE_S}s", "drain", "--service", self.service, self.address]
        progress = json.loads(subprocess.check_output(drain, env=self.site.environment, timeout=START_S))
        assert progress["notified"] > 0 and progress["lagging"] == 0, progress

        # This pause is the step of the manual that is under test. Waiting for the calls to end would prove nothing.
        time.sleep(GRACE_S)
        ask(self.process, f"stop {self.address}")
        kill(self.process)


class Load:
    """Calls a consumer until `stop`. Errors count from the first success, before which the consumer is starting."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.succeeded = 0
        self.errors: list[str] = []
        self.reached: set[str] = set()
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        while not self.stopped.wait(CALL_INTERVAL_S):
            try:
                self.reached.update(self.call())
                self.succeeded += 1
            except Exception as error:  # noqa: BLE001 - any error of any client is a failed request
                if self.succeeded:
                    self.errors.append(repr(error))

    def stop(self) -> None:
        self.stopped.set()
        self.thread.join(PATIENCE_S)


class RollingRestart(unittest.TestCase):
    loads: ClassVar[dict[str, Load]] = {}

    @classmethod
    def setUpClass(cls) -> None:
        # The load has to stop before any process does.
        with contextlib.ExitStack() as stack, contextlib.ExitStack() as running_loads:
            site = Site(stack)
            services: dict[str, list[Instance]] = {
                "web": [WrappedInstance(site, "web", "http") for _ in range(2)],
                "shop": [WrappedInstance(site, "shop", "grpc") for _ in range(2)],
                "cart": [EtcdInstance(site, "cart") for _ in range(2)],
            }
            pool = stack.enter_context(futures.ThreadPoolExecutor(len(services) * 2))
            list(pool.map(Instance.start_and_wait, [one for instances in services.values() for one in instances]))

            calls = {start: start(site) for start in CONSUMERS}
            for start, call in calls.items():
                cls.loads[start.__name__] = Load(call)
                running_loads.callback(cls.loads[start.__name__].stop)

            list(pool.map(cls.restart_in_turn, services.values()))

    @classmethod
    def restart_in_turn(cls, instances: list[Instance]) -> None:
        # As the manual says, consumers that poll must find each instance before the next one stops.
        cls.wait_until_all_are_called(instances)
        for instance in instances:
            instance.stop()
            instance.start_and_wait()
            cls.wait_until_all_are_called(instances)

    @classmethod
    def wait_until_all_are_called(cls, instances: list[Instance]) -> None:
        """Waits until every consumer of one service has had a new answer from each of its instances."""
        names = [start.__name__ for start, service in CONSUMERS.items() if service == instances[0].service]
        for name in names:
            cls.loads[name].reached.clear()

        addresses = {instance.address for instance in instances}
        for name in names:
            has_reached_all = functools.partial(addresses.issubset, cls.loads[name].reached)
            wait_for(has_reached_all, f"{name} calls {addresses}", START_S)

    def check(self, consumer: str) -> None:
        load = self.loads[consumer]
        print(f"{consumer}: {len(load.errors)} of {load.succeeded + len(load.errors)} calls failed")
        self.assertEqual(load.errors[:5], [])


def add_test(consumer: str) -> None:
    setattr(RollingRestart, f"test_no_call_fails_with_{consumer}", lambda self: self.check(consumer))


for each in CONSUMERS:
    add_test(each.__name__)

if __name__ == "__main__":
    main()
