"""Providers that this program registers."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import hashlib
import math
import multiprocessing.process
import os
import secrets
import signal
import socket
import sys
import threading
import time
import urllib.parse
from types import FrameType
from typing import Any, Callable, Iterator, Mapping, Optional

from . import _stream
from ._address_check import AddressCheck, is_here
from ._attempt import Attempt, Request
from ._calls import Call
from ._errors import RoostError, Unavailable, error_code, error_status, is_refusal
from ._events import Event
from ._io import now
from ._plain import plain
from ._settings import Settings
from ._stream import Stream, log
from ._waiting import clean_up, in_thread
from ._workers import Holders
from ._write import Write

# How long a program waits for a registry that does not answer, before it goes on without it.
PATIENCE_S = 5.0
# How long a server may accept connections without an answer until it counts as one that answers only to its own protocol.
SILENCE_S = 60.0
# The minimum pause before a provider that somebody has deregistered registers again, so that its absence is visible.
RETURN_S_MIN = 2.0
# How long a drain waits for the consumers. Docker kills a container 10 s after SIGTERM, and its server needs time to stop too.
DRAIN_S = 5.0
# How much longer than the grace period the deregistration may take if no node has accepted the drain.
HURRY_S = 0.5

# The registrations of this process, by what makes them the same provider.
_present: dict[str, Registration] = {}


class Registration(Stream):
    """A provider that is registered from `start` to `close` or `drain`, or within a `with` block."""

    id: Optional[str] = None
    ended: Optional[RoostError] = None
    _awaits_server = False

    def __init__(self, path: str, fields: dict[str, object], ttl: float, settings: Optional[Settings] = None) -> None:
        super().__init__(f"{path}/live", ttl / 2, settings)
        self._headers["Roost-Heartbeats"] = "client"
        # A busy node serves the heartbeats' connection before new ones.
        self._registry.is_sticky = True
        fields = {name: plain(value) for name, value in fields.items()}
        self._service, self._body, self._ttl_ms = path, fields, round(ttl * 1000)
        self._name = urllib.parse.unquote(path.rpartition("/")[2])
        place = [path, *(fields.get(name) for name in ("host", "port", "id", "group"))]
        self._place = repr([*place, sorted(self._registry.endpoints)])
        self._holders = Holders(self._place)
        self._pid: Optional[int] = None
        self._remind_later()

    def _remind_later(self) -> None:
        """Says after some seconds why the provider is not registered."""
        self._reminder = threading.Timer(PATIENCE_S, self._remind)
        self._reminder.daemon = True
        self._reminder.start()

    def _remind(self) -> None:
        if self._pid is None:
            why = "`roost.register` only describes it. Use `with`, or call `start()`"
            log.warning("%s is not registered: %s", self._name, why)
        elif not self._answered.is_set() and not self._closed.is_set() and self.ended is None:
            self._is_patient = self._is_late = True
            why = f"port {self._body['port']} does not answer" if self._awaits_server else self._no_answer()
            log.warning("%s is not registered yet, but the client keeps trying: %s", self._name, why)

    def _begin(self) -> None:
        super()._begin()
        self._answered = threading.Event()
        self._headers["Idempotency-Key"] = secrets.token_hex(16)
        self._session = self._token = ""
        # What the registry has chosen, and the end of the connection on this machine by which it did.
        self._chosen: dict[str, object] = {}
        self._address: Any = None
        # Whether the client keeps trying after a refusal, and whether it has logged that the registration is late.
        self._is_patient = self._is_late = False
        # The request to register while it has no answer, and a heartbeat that was in flight when the provider stopped.
        self._registering: Optional[Call] = None
        self._unfinished: Optional[Attempt] = None
        # Whether heartbeats are all that the registration needs, and whether the last response reported a drain.
        self._is_registered = self._is_drained = False
        self._heartbeat_s = self._renewed_at = 0.0
        # When the timeout of `start` ends, if it has one.
        self._start_due_at = math.inf
        self._signals: list[int] = []
        if hasattr(self, "_holders"):
            self._holders.forget()
            _present.pop(self._place, None)

    def _has_moved(self) -> bool:
        """Returns whether this machine has lost the address from which the registry chose the host."""
        return bool(self._chosen) and "host" not in self._body and not is_here(self._address)

    def _fields(self) -> dict[str, object]:
        if self._has_moved():
            # Nobody can reach the provider at that host any more. The registry has to choose another one.
            self._deregister(_stream.ANSWER_S)
            self._chosen = {}
        return {**self._body, **self._chosen, "timeout_ms": self._ttl_ms}

    def _serve(self) -> None:
        # A failed node does not end the session. Unlike a registration, a heartbeat never waits for a login.
        if self._is_registered and self._token and not self._is_outdated and not self._has_moved():
            self._renew()
        else:
            self._register()

    def _note_problem(self, error: Exception) -> None:
        super()._note_problem(error)
        if self._has_moved() or self._closed.is_set() and error_code(error) != "timeout":
            raise RoostError("cancelled", "the request is no longer needed")

    def _warn_if_cut_off(self, error: Exception) -> None:
        is_overdue = self._renewed_at and now() >= self._renewed_at + 4 * self._heartbeat_s
        if is_overdue and not (self._is_late or self.ended or self._closed.is_set() or is_refusal(error)):
            self._is_late = True
            log.warning("%s may no longer be registered, but the client keeps trying: %s", self._name, self._no_answer())

    def _patient_until(self) -> float:
        """Returns until when a request may wait for the name server, which may name another cluster by now. Half of the time
        remains for the request itself, before `start` gives up or the session expires."""
        left_s = (self._renewed_at + 4 * self._heartbeat_s if self._renewed_at else self._start_due_at) - now()
        return now() + left_s / 2 if left_s > 0 else math.inf

    def _register(self) -> None:
        """Registers, and ends the request. While it is open, the registry would keep the provider registered even if the
        program hangs, because the system keeps the connection."""
        self._is_registered = self._is_outdated = self._is_drained = False
        has_host = "host" in self._body
        request = Request("POST", self._path, self._fields(), self._headers, is_stream=True, states_addresses=not has_host)
        self._registering = self._new_call(request._replace(patient_until=self._patient_until()), _stream.ANSWER_S)
        try:
            response = self._registering.run().body
            is_kept = response.headers.get("roost-heartbeats") == "client"
            with self._reading(response):
                address = response.connection.socket.getsockname()
                data = self._await_registered(self._events(response, self._silence_s), is_kept)
            self._note_registered(data, address)
        finally:
            self._registering = None

        # If the client has hung up, its first heartbeat tells the node that the program has not left.
        self._pause(self._heartbeat_s if response.connection.is_free else min(self._heartbeat_s, 0.1))

    def _await_registered(self, events: Iterator[Event], is_kept: bool) -> Any:
        for event, data, _ in events:
            if event == "registered":
                break
            self._registering = None
            self._take(event, data)
        else:
            raise EOFError("the node has ended its answer")

        if is_kept:
            with contextlib.suppress(OSError):  # That only costs the connection.
                next(events, None)
        else:
            # A child that was forked just now may have the connection too.
            self._hang_up()
        return data

    def _note_registered(self, data: Any, address: Any) -> None:
        self.id, self._session, self._token = data["id"], data["session"], data["token"]
        if not self._chosen:
            # Another node may see another address, for example that of a proxy.
            self._chosen, self._address = {"id": data["id"], "host": data["host"]}, address
            self._warn_of_other_address(data["host"])
            self._address_check = AddressCheck(self._name, data["host"], int(str(self._body["port"])))

        # There are four signs of life per ttl.
        self._heartbeat_s = data.get("timeout_ms", self._ttl_ms) / 4000
        self._note_alive()

    def _note_alive(self) -> None:
        if self.ended is not None or self._is_late:
            log.warning("%s is registered now as %s", self._name, self.id)
        self.ended, self._is_late = None, False
        self._is_registered, self._renewed_at = True, now()
        self._answered.set()
        if self._body.get("status", "up") == "up" and not self._is_drained and not self._closed.is_set():
            self._address_check.run()

    def _renew(self) -> None:
        """Sends a heartbeat, and waits until the next one is due."""
        request = Request("PUT", f"/v1/sessions/{self._session}", None, {"Roost-Session": self._token})
        request = request._replace(patient_until=self._patient_until())
        call = self._new_call(request, min(self._heartbeat_s, _stream.ANSWER_S))
        call.due_at = self._renewed_at + 4 * self._heartbeat_s
        call.on_unfinished = self._keep_for_deregistration
        try:
            answer = call.run().body
        except RoostError as error:
            if not error.status:
                raise
            # The session has expired, or the cluster does not know its token.
            self._is_registered = False
            return

        # A provider that a drain has removed must not return while the process runs.
        if answer.get("ephemerals") != 0:
            self._is_drained = "draining" in answer
        elif not self._is_drained:
            self._is_registered = False
            self._take("ended", {"code": "deregistered", "message": "somebody has deregistered it"})
        self._note_alive()
        self._pause(self._heartbeat_s)

    def _keep_for_deregistration(self, heartbeat: Attempt) -> None:
        if self._closed.is_set() and self._token:
            self._unfinished = heartbeat
        else:
            heartbeat.close()

    def _take(self, event: str, data: Any) -> None:
        if event == "waiting":
            # Consumers find this address already, by the registration of an earlier run.
            if self.id is None:
                log.warning("%s", data["message"])
            self.id, self.ended = data["id"], None
            self._answered.set()
        elif event == "ended" and data["code"] == "replaced":
            log.error("%s is not registered any more: %s", self.id, data["message"])
            self._end(RoostError(data["code"], data["message"]))
        elif event == "ended" and data["code"] == "deregistered":
            self.ended = RoostError(data["code"], data["message"], is_temporary=True)
            log.error("%s is not registered any more, and registers again soon: %s", self.id, data["message"])
            self._pause(max(self._ttl_ms / 3000, RETURN_S_MIN))
            self._send_again()
            raise self.ended
        elif event == "ended" or event == "problem" and data["code"] != "stopping":
            # This node cannot keep the registration. Another one may, or this one later.
            raise RoostError(data["code"], data["message"], is_temporary=True)

    def _warn_of_other_address(self, host: str) -> None:
        own = self._address[0]
        if "host" not in self._body and host != own:
            remedy = "If that is the address of a proxy or a gateway, set `host` to one at which consumers reach this process"
            log.warning("%s is registered at %s, although its own address is %s. %s", self._name, host, own, remedy)

    def _call(
        self, method: str, path: str, body: object, timeout: float, write: Optional[Write] = None, stagger: Optional[float] = None
    ) -> Any:
        """Sends a request in the registration's session, and repeats it until a node responds or `timeout` has passed."""
        headers = {"Roost-Session": self._token, "Roost-Run-Id": self._headers["Roost-Run-Id"]}
        call = Call(self._registry, Request(method, path, body, headers, write), max(timeout, HURRY_S), stagger=stagger)
        call.first_route = self._unfinished
        return call.run().body

    def _refused(self, error: RoostError) -> None:
        """Goes on trying what was accepted before: a password may be replaced, for example."""
        if not self._answered.is_set() and not self._is_patient:
            self._end(error)
            return
        if self.ended is None:
            log.error("%s is not registered, but the client keeps trying: %s", self._name, error)
        self.ended = error

    def _end(self, error: RoostError) -> None:
        self.ended = error
        self._closed.set()
        self._answered.set()

    def start(self, timeout: Optional[float] = None) -> Registration:
        """Registers. Returns when that is done.

        If no registry answers, the program goes on after some seconds, and is registered as soon as one does. With a
        `timeout` in seconds, that is a `TimeoutError` instead. Error: `RoostError` if the registry refuses."""
        self._start_due_at = math.inf if timeout is None else now() + timeout
        self._launch()
        try:
            is_answered = self._answered.wait(PATIENCE_S if timeout is None else timeout)
            if self.ended is not None:
                raise self.ended
            if not is_answered and timeout is not None:
                raise TimeoutError(self._no_answer())
        except BaseException:
            self.close()
            raise
        if not is_answered:
            self._remind()
        return self

    def start_with_server(self, grace: float = 1) -> Registration:
        """Registers in the background as soon as the server answers at its port, and drains before the server stops: see
        `drain_on_signal`. Returns at once. Call it in the main thread."""
        self._awaits_server = self._is_patient = True
        self._launch()
        self._remind_later()
        return self.drain_on_signal(grace=grace)

    def _run(self) -> None:
        while self._awaits_server and not self._closed.is_set():
            self._awaits_server = not self._is_served()
            self._pause(0.05 if self._awaits_server else 0)
        super()._run()

    def _is_served(self) -> bool:
        """Returns whether a server answers at the port, at one of this program's addresses. gunicorn accepts connections before
        its workers have started. A server that works closes a connection whose client has nothing to send."""
        for host in self._body.get("host", "127.0.0.1"), "127.0.0.1", "::1", socket.gethostname():
            try:
                self._socket = socket.create_connection((str(host), int(str(self._body["port"]))), 0.5)
            except OSError:
                continue
            with self._socket as connection, contextlib.suppress(OSError):
                connection.settimeout(SILENCE_S)
                connection.shutdown(socket.SHUT_WR)
                connection.recv(1)
            self._socket = None
            return True
        return False

    def _launch(self) -> None:
        self._reminder.cancel()
        if self._pid == os.getpid() and not self._closed.is_set():
            return
        if self._pid is not None:
            super()._begin()
            self._answered = threading.Event()
            self._session = self._token = ""
            self._renewed_at = 0.0
        self._pid, self.ended = os.getpid(), None
        # The workers of a server have one address. They share the registration, which ends with the last of them.
        key = self._headers["Idempotency-Key"] = self._holders.join()
        # The key changes when all workers have exited, which is when a drain should end. Unlike the key, the run ID is public.
        self._headers["Roost-Run-Id"] = hashlib.sha256(key.encode()).hexdigest()[:16]
        before, _present[self._place] = _present.get(self._place), self
        if before is not None and before is not self:
            before._give_up()
        _at_end(self.close)
        self._start_thread()

    def _give_up(self) -> None:
        """Leaves the registration to another one of this process."""
        self._reminder.cancel()
        self._pid = None
        self._token = ""
        self._stop(0)
        self._registry.close()
        self._holders.leave()
        atexit.unregister(self.close)

    def close(self) -> None:
        """Deregisters at once. If no node answers, the registration ends after its ttl."""
        self._close(PATIENCE_S)

    def _close(self, patience_s: float) -> None:
        self._reminder.cancel()
        if self._pid != os.getpid():
            return  # It is not registered, or this process was forked: then it belongs to the parent.
        with self._lock:
            is_last = self._holders.leave()
            self._closed.set()
            self._wake.set()
            if (call := self._registering) and call.is_connected and self._thread is not None:
                # The registry may be registering it just now. Only the answer tells how to deregister.
                self._thread.join(patience_s)
            self._stop(patience_s)

            if is_last and self._token:
                self._deregister(patience_s)
            if self._unfinished is not None:
                self._unfinished.close()
            self._token, self._unfinished = "", None
            self._registry.close()
            self._answered.set()
            if _present.get(self._place) is self:
                del _present[self._place]
            atexit.unregister(self.close)

    def _deregister(self, timeout: float) -> None:
        """Ends the registration, if a node answers."""
        try:
            self._call("DELETE", f"/v1/sessions/{self._session}", None, timeout)
        except RoostError as error:
            if error_status(error) != 410:
                log.info("cannot deregister %s: %s", self.id, error)
        self._token = ""

    def drain(self, timeout: float = DRAIN_S, grace: float = 1) -> None:
        """Deregisters without a failed call: waits until the consumers know, at most `timeout` seconds, and then `grace`
        seconds for calls that are on their way. Afterwards the server can close its port."""
        if self._pid != os.getpid() or self._closed.is_set():
            return
        if not self._token:
            return self.close()

        began = now()
        if not self._holders.leave():
            # The workers of a server usually stop together. Calls come to each of them until the consumers know.
            self.close()
            time.sleep(grace)
        elif self._announce(timeout, grace):
            unused_s = max(began + min(timeout, DRAIN_S) - now(), 0)
            time.sleep(grace)
            self._close(_stream.ANSWER_S + unused_s)
        else:
            # Only the deregistration can still tell the consumers, so it comes before the grace period.
            ends = now() + grace
            self._close(grace + HURRY_S)
            time.sleep(max(ends - now(), 0))

    def _request_drain(self, timeout: float, grace: float) -> Any:
        """Starts the drain, and returns the latest report on its consumers.

        A node that waits for consumers is as silent as one that hangs, and each wait costs the cluster work. The first request
        therefore waits only briefly. The second one waits for the rest of the time, and silence is no reason to repeat it."""
        ends = time.monotonic() + timeout
        path = f"{self._service}/providers/{urllib.parse.quote(str(self.id), safe='')}/drain"
        times = {"deadline_ms": round((timeout + grace + 1) * 1000), "wait_ms": max(round(min(timeout, DRAIN_S) * 100), 1)}
        report = self._call("POST", path, times, timeout, Write())

        left_s = ends - time.monotonic()
        if left_s <= 0 or not (report.get("lagging") or report.get("unknown") or report.get("delay")):
            return report

        # Reading the progress needs no write, but an old node or an ACL can rule it out.
        times["wait_ms"] = max(round(left_s * 900), 1)
        query = urllib.parse.urlencode({"instance": report["path"], "wait_ms": times["wait_ms"]})
        with contextlib.suppress(Unavailable):
            try:
                return self._call("GET", f"/v1/drain?{query}", None, left_s, stagger=timeout)
            except RoostError as error:
                if not error.is_temporary:
                    return self._call("POST", path, times, left_s, Write(), stagger=timeout)
        return report

    def _announce(self, timeout: float, grace: float) -> bool:
        """Tells the consumers that the provider stops. Returns when they know, or after `timeout` seconds. The result is false
        if no node was able to handle the request."""
        try:
            report = self._request_drain(timeout, grace)
        except RoostError as error:
            log.warning("cannot tell the consumers of %s that it stops: %s", self.id, error)
            return 0 < error_status(error.__cause__ or error) < 500

        if report.get("lagging") or report.get("unknown"):
            log.warning("calls to %s may continue: not every consumer has confirmed the drain in time", self.id)
        for found in report.get("unreachable", []):
            log.warning("calls to %s may continue: cannot reach %s: %s", self.id, found["consumer"], found["message"])
        for caveat in report.get("caveats", []):
            log.warning("calls to %s may continue: %s", self.id, caveat)
        return True

    def drain_on_signal(self, *signals: int, grace: float = 1) -> Registration:
        """Drains when the program gets one of these signals (default: SIGTERM and SIGINT), and only then passes it on to the
        handler that the program or its server has now. A second signal is passed on at once. Call it in the main thread."""
        for number in signals or (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._drain_before(signal.getsignal(number), grace))
        return self

    def _drain_before(self, handler: Any, grace: float) -> Callable[[int, Optional[FrameType]], None]:
        def drain(number: int) -> None:
            self.drain(grace=grace)
            if len(self._signals) == 1:
                os.kill(os.getpid(), number)

        def handle(number: int, frame: Optional[FrameType]) -> None:
            self._signals.append(number)
            if len(self._signals) == 1 and self._pid == os.getpid() and not self._closed.is_set():
                threading.Thread(target=drain, args=[number], name="roost drain").start()
            elif callable(handler):
                handler(number, frame)
            elif handler != signal.SIG_IGN:
                signal.signal(number, signal.SIG_DFL)
                os.kill(os.getpid(), number)

        return handle

    def update(
        self,
        *,
        weight: Optional[int] = None,
        status: Optional[str] = None,
        metadata: Optional[Mapping[str, str]] = None,
    ) -> None:
        """Changes a running registration. What is not given stays. If no node answers, the registry gets the change later.
        Error: `RoostError` if the registry refuses; then the earlier registration stays."""
        given = {"weight": weight, "status": status, "metadata": metadata}
        before = self._body
        self._body = {**before, **{name: value for name, value in given.items() if value is not None}}
        if not self._token:
            return self._send_again()
        try:
            # With the key, a delayed attempt cannot undo a later update.
            self._call("POST", f"{self._service}/providers", {**self._body, **self._chosen}, _stream.ANSWER_S, Write())
        except RoostError as error:
            if not error.is_temporary:
                self._body = before
                raise
            self._send_again()

    def __enter__(self) -> Registration:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Registration:
        is_cancelled = threading.Event()

        def enter() -> None:
            self.start()
            if is_cancelled.is_set():
                self.close()

        try:
            await in_thread(enter)
        except (Exception, asyncio.CancelledError):
            is_cancelled.set()
            await clean_up(self.close)
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await clean_up(self.close)


def _at_end(close: Callable[[], None]) -> None:
    """Lets a program deregister when it ends, also a child of `multiprocessing`, which ends without `atexit`."""
    atexit.register(close)
    if multiprocessing.process.parent_process() is not None:
        from multiprocessing.util import Finalize

        Finalize(None, close, exitpriority=0)
