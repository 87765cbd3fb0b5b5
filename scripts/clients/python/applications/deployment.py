"""One application's consumer and two providers, and the steps of the week that concern only them."""

import time
from collections.abc import Callable

from .application import Application
from .load import Load, Reply, get
from .process import Command, Process, eventually

# A balancer that picks one of two providers at random avoids one for this many calls once in a trillion times.
CONCLUSIVE_CALLS = 40


class Deployment:
    def __init__(self, application: Application, is_long: bool) -> None:
        self.application = application
        self.cluster = application.cluster
        self.is_long = is_long
        self.consumer_port = self.cluster.free_port()
        self.ports = [self.cluster.free_port(), self.cluster.free_port()]
        self.load = Load(self.consumer_port)
        # The processes that should be running, by port.
        self.running: dict[int, Process] = {}
        # All processes, including those that have ended.
        self.processes: list[Process] = []
        self._first_drained_call = 0

    def start(self) -> None:
        """The consumer starts first, and has to find the providers after it has seen that there are none."""
        self._spawn("consumer", self.consumer_port, self.application.consumer(self.consumer_port))
        self.wait_for(lambda: any(reply.status >= 500 for reply in self.load.replies), "the consumer finds no provider")

        for port in self.ports:
            self.start_provider(port)
        self.wait_until_all_are_called()

    def features(self) -> None:
        self.application.check_features(self)

    def override(self) -> None:
        self.application.override(self.ports[0])
        self.wait_until_only_called(self.ports[1])

        self.cluster.roost(f"override rm {self.application.name} --reason test")
        self.wait_until_all_are_called()

    def drain(self) -> None:
        self.begin_drain()
        self.end_drain()

    def begin_drain(self) -> None:
        self._drain_and_pause(self.ports[1], "--deadline 10m")
        self._first_drained_call = self.load.next_call()

    def end_drain(self) -> None:
        """Checks that the drain has held since `begin_drain`, and that the provider gets calls again afterwards."""
        port = self.ports[1]
        first = self.load.next_call()
        self.wait_for(lambda: len(self.load.replies) >= first + CONCLUSIVE_CALLS, "calls after the drain")
        late = sum(reply.is_from(port) for reply in self.load.replies[self._first_drained_call :])
        was_up = port in self.ports_up()

        self.application.drain(port, "--end")
        self.wait_until_all_are_called()
        assert late == 0, f"{late} calls reached the drained provider"
        assert not was_up, "the drained provider was listed as up"

    def end_drain_after_restart(self) -> None:
        if self.application.is_unlisted_on_reconnect:
            time.sleep(self.application.pause_s)
            self.wait_until_only_called(self.ports[0])
            self._first_drained_call = self.load.next_call()

        self.end_drain()

    def deploy(self) -> None:
        """A rolling deployment as in docs/guides/TRAFFIC.md. The short week restarts only one of the providers."""
        for port in self.ports if self.is_long else self.ports[:1]:
            self._drain_and_pause(port)
            self.running.pop(port).stop()
            self.start_provider(port)
            self.wait_until_all_are_called()

    def kill(self) -> None:
        survivor, victim = self.ports
        self.running.pop(victim).crash()
        self.wait_for(lambda: victim not in self.ports_up(), "the killed provider leaves the list")
        self.wait_until_only_called(survivor)

        if self.is_long:
            self.start_provider(victim)
            self.wait_until_all_are_called()

    def _drain_and_pause(self, port: int, options: str = "") -> None:
        # These pauses are the manual's steps, and under test. Waiting for the calls to end would prove nothing.
        time.sleep(self.application.pause_s)
        self.application.drain(port, options)
        time.sleep(self.application.pause_s)

    def start_provider(self, port: int) -> None:
        self._spawn("provider", port, self.application.provider(port))

    def _spawn(self, role: str, port: int, command: Command) -> None:
        # In production, the nodes do not compete for their CPUs with a dozen JVMs that are starting.
        command = Command(["nice", "-n", "5", *command.words], command.variables)
        self.running[port] = self.cluster.spawn(f"{self.application.name}-{role}-{port}", command)
        self.processes.append(self.running[port])

    def stop(self) -> None:
        self.load.stop()
        for process in self.processes:
            process.crash()

    def ports_up(self) -> set[int]:
        instances = self.cluster.instances(self.application.service)
        return {each["port"] for each in instances if each["status"] == "up" and each["health"] != "unhealthy"}

    def wait_for(self, condition: Callable[[], object], what: str) -> None:
        """Waits for a condition, but fails at once if a process exits."""

        def holds() -> object:
            for process in self.running.values():
                process.assert_running()
            return condition()

        eventually(holds, what)

    def _wait_for_replies(self, condition: Callable[[list[Reply]], bool], what: str) -> None:
        first = self.load.next_call()
        self.wait_for(lambda: condition(self.load.replies[first:]), what)

    def wait_until_all_are_called(self) -> None:
        def reached_all(replies: list[Reply]) -> bool:
            return all(any(reply.is_from(port) for reply in replies) for port in self.ports)

        self._wait_for_replies(reached_all, f"the consumer calls {self.ports}")
        self.wait_for(lambda: self.ports_up() >= set(self.ports), f"{self.ports} are listed as up")

    def wait_until_only_called(self, port: int) -> None:
        def reached_no_other(replies: list[Reply]) -> bool:
            return sum(reply.is_from(port) for reply in replies[-CONCLUSIVE_CALLS:]) == CONCLUSIVE_CALLS

        self._wait_for_replies(reached_no_other, f"the consumer calls only {port}")

    def health(self) -> Reply:
        path = self.application.health_path
        return get(self.consumer_port, path) if path else Reply(200, "")
