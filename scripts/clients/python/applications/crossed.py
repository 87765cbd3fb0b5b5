"""Checks "Who sees whom" in docs/guides/SERVICES.md, with real calls between Spring, Dubbo, Go and Python."""

import contextlib
import pathlib
import sys
import tempfile
import unittest

from suite import main

from . import dubbo, go, spring
from .application import Application
from .cluster import Cluster
from .load import get
from .process import ROOT, Command, Process, eventually

# A random choice between six providers misses one of them in this many calls less than once in a trillion times.
CALLS = 200


class Python(Application):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, "python", "python")

    def provider(self, port: int) -> Command:
        return self._command("provider", port)

    def consumer(self, port: int) -> Command:
        return self._command("consumer", port)

    def _command(self, role: str, port: int) -> Command:
        program = pathlib.Path(__file__).with_name("python_program.py")
        variables = {
            "PYTHONPATH": ROOT / "clients/python/src",
            "ROOST_ENDPOINTS": ",".join(self.cluster.urls("http")),
            "CALL_PATH": "/hello",
        }
        return Command([sys.executable, program, role, self.service, port], variables)


class Crossed(unittest.TestCase):
    """In each test, providers of several kinds form the service `shared`."""

    @classmethod
    def setUpClass(cls) -> None:
        spring.build(is_long=False)
        dubbo.build(is_long=False)

    def setUp(self) -> None:
        cleanup = self.enterContext(contextlib.ExitStack())
        directory = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.cluster = Cluster(directory, cleanup, is_secured=False)
        self.processes: list[Process] = []
        self.providers: dict[str, int] = {}

    def spawn(self, name: str, command: Command, variables: dict[str, str]) -> None:
        self.processes.append(self.cluster.spawn(name, Command(command.words, {**command.variables, **variables})))

    def provide(self, *applications: Application, **variables: str) -> None:
        for application in applications:
            application.service = "shared"
            port = self.providers[application.name] = self.cluster.free_port()
            self.spawn(application.name, application.provider(port), variables)
        eventually(self.are_all_up, f"{self.providers} are up")

    def are_all_up(self) -> bool:
        self.assert_all_running()
        up = {each["port"] for each in self.cluster.instances("shared") if each["status"] == "up"}
        return up == set(self.providers.values())

    def assert_all_running(self) -> None:
        for process in self.processes:
            process.assert_running()

    def assert_calls(self, consumer: Application, expected: list[Application], service: str = "shared", **variables: str) -> None:
        """Starts a consumer, and checks that it calls exactly the expected providers, without a failure."""
        consumer.service = service
        port = self.cluster.free_port()
        self.spawn(f"{consumer.name}-consumer", consumer.consumer(port), variables)

        def has_started() -> bool:
            self.assert_all_running()
            return get(port, "/call").is_ok

        eventually(has_started, f"{consumer.name} makes its first call")
        replies = [get(port, "/call") for _ in range(CALLS)]
        self.processes.pop().crash()

        self.assertEqual({reply.text for reply in replies if not reply.is_ok}, set(), consumer.name)
        called = {name for name, port in self.providers.items() if any(reply.is_from(port) for reply in replies)}
        self.assertEqual(called, {each.name for each in expected}, consumer.name)

    def test_spring_go_and_python_all_call_each_other(self) -> None:
        applications = [*spring.applications(self.cluster, is_long=False)]
        applications += [go.Consul(self.cluster), go.Http(self.cluster), Python(self.cluster)]
        self.provide(*applications)

        for consumer in applications:
            self.assert_calls(consumer, applications)

    def test_an_etcd_resolver_sees_other_protocols_only_under_the_prefix_roost(self) -> None:
        etcd, xds = go.Etcd(self.cluster), go.Xds(self.cluster)
        self.provide(etcd, xds)

        self.assert_calls(xds, [etcd, xds])
        self.assert_calls(etcd, [etcd, xds], ETCD_PREFIX="roost/")
        self.assert_calls(etcd, [etcd])

    def test_dubbo_on_zookeeper_is_called_by_all_and_calls_only_dubbo(self) -> None:
        self.cross_dubbo("zookeeper")

    def test_dubbo_on_nacos_is_called_by_all_and_calls_only_dubbo(self) -> None:
        self.cross_dubbo("nacos")

    def test_the_http_and_dubbo_ports_of_one_application_get_only_their_own_calls(self) -> None:
        variants = dubbo.applications(self.cluster, is_long=True)
        [binary] = [each for each in variants if each.name == "dubbo_zookeeper_default"]
        eureka = spring.Eureka(self.cluster, "spring", is_long=False)
        options = "-Ddubbo.application.name=shared -Ddubbo.application.protocol=dubbo -Ddubbo.protocol.name=dubbo"
        self.provide(binary, eureka, JAVA_TOOL_OPTIONS=options)

        self.assert_calls(eureka, [eureka])
        self.assert_calls(binary, [binary])

    def cross_dubbo(self, registry: str) -> None:
        variants = dubbo.applications(self.cluster, is_long=True)
        [triple] = [each for each in variants if each.name == f"dubbo_{registry}_default"]
        python = Python(self.cluster)
        self.provide(triple, python, JAVA_TOOL_OPTIONS="-Ddubbo.application.name=shared")
        self.assert_calls(triple, [triple])

        # Triple also serves each method over plain HTTP.
        path = f"/com.example.{triple.name}.Greeter/greet"
        for consumer in (python, go.Consul(self.cluster)):
            self.assert_calls(consumer, [triple, python], CALL_PATH=path)

        # The Spring example appends its own path, which becomes a query that the providers ignore.
        eureka = spring.Eureka(self.cluster, "spring", is_long=False)
        self.assert_calls(eureka, [triple, python], service=f"shared{path}?ignored=")


if __name__ == "__main__":
    main()
