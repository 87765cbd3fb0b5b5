"""The well-behaved clients, which measure how they are served."""

import contextlib
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from .bugs import Target
from .clients import Client

PROVIDERS = 12
PROVIDER_INTERVAL_S = 0.2
# The shortest timeout that ZooKeeper grants by default.
EXPIRING_SESSION_S = 4
EXPIRY_POLL_S = 0.05
# A session that is later than this counts as exactly this late.
LATENESS_S_MAX = 15.0


@dataclass
class Observations:
    """The times are in seconds. A failed request counts with the time that it took."""

    registrations: list[float] = field(default_factory=list)
    heartbeats: list[float] = field(default_factory=list)
    expiry_delays: list[float] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)


@contextlib.contextmanager
def timed(latencies: list[float], since_s: float) -> Iterator[None]:
    try:
        yield
    finally:
        latencies.append(time.monotonic() - since_s)


def provide(target: Target, number: int, seconds: int, seen: Observations) -> None:
    """Registers, sends a heartbeat and deregisters, on a fixed schedule.

    A registration's latency counts from when it was due. Otherwise a long stall would be a single
    sample among many fast ones.
    """
    start_s = time.monotonic() + PROVIDER_INTERVAL_S * number / PROVIDERS
    client: Client | None = None

    for step in range(round(seconds / PROVIDER_INTERVAL_S)):
        due_s = start_s + step * PROVIDER_INTERVAL_S
        time.sleep(max(0, due_s - time.monotonic()))
        path = f"/provider-{uuid.uuid4()}"
        try:
            with timed(seen.registrations, due_s):
                client = client or target.connect(number, f"127.0.2.{number + 1}")
                client.create(path, bytes(256), is_ephemeral=True)
            with timed(seen.heartbeats, time.monotonic()):
                client.heartbeat()
            client.delete(path)
        except OSError as err:
            seen.failures.append(str(err))
            client = None

        # A provider that is hopelessly behind would make the run last for minutes.
        if time.monotonic() > start_s + seconds + LATENESS_S_MAX:
            return


def fall_silent(target: Target, number: int, seen: Observations) -> None:
    """Registers in a new session after `number` seconds, falls silent, and waits for the expiry."""
    time.sleep(number)
    source, path = f"127.0.3.{number + 1}", f"/silent-{uuid.uuid4()}"
    try:
        observer = target.connect(number, source)
        silent = target.connect(number, source, EXPIRING_SESSION_S)
        silent.create(path, b"", is_ephemeral=True)
        silent.heartbeat()
        due_s = time.monotonic() + EXPIRING_SESSION_S

        time.sleep(EXPIRING_SESSION_S)
        while observer.exists(path) and time.monotonic() < due_s + LATENESS_S_MAX:
            time.sleep(EXPIRY_POLL_S)
        seen.expiry_delays.append(time.monotonic() - due_s)
    except OSError as err:
        seen.failures.append(str(err))


def observe(target: Target, seconds: int) -> Observations:
    """Runs all well-behaved clients, each from its own address."""
    seen = Observations()

    def start(function: Callable[..., None], *arguments: object) -> threading.Thread:
        thread = threading.Thread(target=function, args=(target, *arguments, seen))
        thread.start()
        return thread

    threads = [start(provide, number, seconds) for number in range(PROVIDERS)]
    threads += [start(fall_silent, number) for number in range(seconds - EXPIRING_SESSION_S)]
    for thread in threads:
        thread.join()
    return seen
