"""The steps of the week, and what each of them may do to an application."""

import re
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from .application import Application
from .cluster import NODES, Cluster
from .deployment import Deployment
from .process import eventually
from .report import Report

# The registry's faults come first, so that the later steps also prove that every watch and heartbeat has survived them.
FAULTS = ("leader", "restart", "outage")
OPERATIONS = ("features", "override", "drain", "deploy", "kill")
# Calls cannot succeed before there is a provider, or when they go to one that has just been killed.
STEPS_WITH_FAILURES = ("start", "kill")

# Which other warnings a framework logs depends on races between its own threads, so only the long week judges them.
REJECTED_REQUEST = re.compile(r"(?i)denied|NoAuth|unauthori[sz]ed|forbidden|unimplemented|status ?(code)?[ =:]*40\d")

LONG_OUTAGE_S = 60
# Long enough for the remaining node to send its clients away.
SHORT_OUTAGE_S = 15


class Observer:
    """Attributes each call and log line of an application to a step."""

    def __init__(self, deployment: Deployment, report: Report) -> None:
        self.deployment = deployment
        self.application = deployment.application
        self.report = report
        self.is_broken = False
        self._counted = 0

    def run(self, step: str, action: Callable[[], None], note: str = "") -> None:
        title = f"{self.application.name}, {step}"
        reason = "an earlier step has failed" if self.is_broken else self.application.skipped_steps().get(step)
        if reason:
            print(f"skipped {title}: {reason}", flush=True)
            return

        began = time.monotonic()
        problems = []
        try:
            action()
            self.deployment.wait_for(lambda: self.deployment.health().is_ok, "the consumer reports that it is healthy")
        except Exception as error:  # noqa: BLE001 - the other applications continue
            self.is_broken = True
            self.deployment.stop()
            problems.append(f"{type(error).__name__}: {error}")

        replies = self.deployment.load.replies[self._counted :]
        self._counted += len(replies)
        failures = Counter(reply.text[:300] for reply in replies if not reply.is_ok)
        if step not in STEPS_WITH_FAILURES or self.is_broken:
            problems += [f"{count} calls: {text}" for text, count in failures.most_common(3)]

        complaints = self._new_complaints()
        unexpected = [line for line in complaints if not self._is_expected(step, line)]
        problems += [line[:500] for line in unexpected if self.deployment.is_long or REJECTED_REQUEST.search(line)]

        figures = f"{failures.total()} of {len(replies)} calls failed, {len(complaints)} warnings{note}"
        self.report.add(f"{title}: {figures} ({time.monotonic() - began:.0f} s)", problems)

    def _new_complaints(self) -> list[str]:
        lines = [(process.log.stem, line) for process in self.deployment.processes for line in process.new_lines()]
        return [f"{name}: {line}" for name, line in lines if self.application.complaint.search(line)]

    def _is_expected(self, step: str, line: str) -> bool:
        # A client can report a fault long after it, and a busy machine can cause an election in any step.
        patterns = self.application.expected_complaints()
        return any(re.search(patterns[key], line) for key in ("*", step, *FAULTS) if key in patterns)


class Week:
    """All applications share the registry's faults. Afterwards, each one proceeds at its own pace."""

    def __init__(self, cluster: Cluster, deployments: Sequence[Deployment], report: Report, is_long: bool) -> None:
        self.cluster = cluster
        self.observers = [Observer(deployment, report) for deployment in deployments]
        self.outage_s = LONG_OUTAGE_S if is_long else SHORT_OUTAGE_S
        self._unhealthy: set[Observer] = set()

    def run(self, steps: Sequence[str]) -> None:
        self._for_each(lambda observer: observer.run("start", observer.deployment.start))

        for fault in FAULTS:
            if fault in steps:
                self._unhealthy.clear()
                getattr(self, fault)()
                self._for_each(self._recover, fault)

        self._for_each(self._operate, [step for step in OPERATIONS if step in steps])

    def _for_each(self, function: Callable[..., None], *arguments: object) -> None:
        with ThreadPoolExecutor(max(len(self.observers), 1)) as pool:
            list(pool.map(lambda observer: function(observer, *arguments), self.observers))

    def _recover(self, observer: Observer, fault: str) -> None:
        deployment = observer.deployment
        is_drained = fault == "restart" and observer.application.is_drained_during_restart
        note = ", unhealthy during the fault" if observer in self._unhealthy else ""
        check = deployment.end_drain_after_restart if is_drained else deployment.wait_until_all_are_called
        observer.run(fault, check, note)

    def _operate(self, observer: Observer, steps: Sequence[str]) -> None:
        has_features = type(observer.application).check_features is not Application.check_features
        for step in steps:
            if step != "features" or has_features:
                observer.run(step, getattr(observer.deployment, step))
        observer.deployment.stop()

    def _note_health(self, observer: Observer) -> None:
        if not observer.deployment.health().is_ok:
            self._unhealthy.add(observer)

    def leader(self) -> None:
        leader = self.cluster.leader()
        self.cluster.kill(leader)
        eventually(lambda: self.cluster.leader() != leader, "a new leader")
        self._for_each(self._note_health)
        self.cluster.start(leader)

    def _drain_before_restart(self, observer: Observer) -> None:
        if observer.application.is_drained_during_restart and not observer.is_broken:
            observer.deployment.begin_drain()

    def restart(self) -> None:
        self._for_each(self._drain_before_restart)
        for node in NODES:
            self.cluster.stop(node)
            self.cluster.start(node)

    def outage(self) -> None:
        leader = self.cluster.leader()
        victims = (leader, leader % len(NODES) + 1)
        for node in victims:
            self.cluster.kill(node)

        # A health endpoint can block while the registry is down, which must not prolong the outage.
        with ThreadPoolExecutor(1) as pool:
            time.sleep(self.outage_s / 2)
            pool.submit(self._for_each, self._note_health)
            time.sleep(self.outage_s / 2)
            self.cluster.start(*victims)
