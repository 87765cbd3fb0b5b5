"""What the streams of services and of followed znodes have in common: how they start, with or without a quorum."""

from __future__ import annotations

import math
from typing import Any, cast

from . import _stream
from ._attempt import Request
from ._errors import RoostError, Unavailable, error_code
from ._events import EventParser
from ._failures import Node
from ._http import Response
from ._io import now
from ._settings import Settings
from ._stream import Stream, log
from ._survey import find_newest

# The keep-alive interval that the client requests, and how long a node that has agreed to it may be silent before it
# counts as hung. That leaves a second to reach another node within 5 s.
KEEP_ALIVE_MS = 1500
KEEP_ALIVE_TIMEOUT_S = 4.0
# How long any other node may be silent. It sends something at least every 10 s.
SILENCE_S = 25.0
# A subscriber that may start from a stale state tries all endpoints within about this time. With the survey, it then
# takes less than 5 s to find a lone survivor.
SEARCH_S = 3.0
# How long a forked process waits for the current state before it uses its parent's.
REFRESH_S = 5.0
# How long a state may be stale without a warning. It is a provider's default TTL.
STALE_WARNING_S = 15.0
# A node ends a stream whose snapshot is unread after 120 s. Its first bytes reach the client some time into that period.
SLOW_SNAPSHOT_S = 100.0


class SlowSnapshot(ConnectionError):
    """A node has given up on a client that receives its snapshot too slowly. The next one will probably do the same."""


class Subscription(Stream):
    """A stream that keeps the states of its subscribers up to date."""

    def __init__(self, path: str, settings: Settings | None) -> None:
        super().__init__(path, SILENCE_S, settings)
        self._headers["Roost-Keep-Alive-Ms"] = str(KEEP_ALIVE_MS)
        # Whether the current request asks for a stale state.
        self._is_fallback = False
        self._is_old_cluster = False
        self._failed_attempts = 0

    def _begin(self) -> None:
        super()._begin()
        self._failing_since: float | None = None
        # What the warning about the current outage has named, if there was one.
        self._warned_of = ""
        self._has_warned_of_snapshot = False

    def _run(self) -> None:
        super()._run()
        self._registry.close()

    def _serve(self) -> None:
        response = self._open()
        self._node = response.connection.node
        self._failed_attempts = 0

        with self._reading(response):
            # A zxid means nothing in another cluster, whose nodes send whole states instead. If this connection breaks
            # before they have arrived, the next one must ask for them again.
            cluster = response.headers.get("roost-cluster")
            self._is_old_cluster = cluster is None and "Roost-Cluster" not in self._headers
            if cluster is not None and cluster != self._headers.get("Roost-Cluster"):
                self._headers["Roost-Cluster"] = cluster
                self._forget_position()

            # Nodes before version 0.8.0 ignore the requested interval.
            silence_s = KEEP_ALIVE_TIMEOUT_S if "roost-keep-alive-ms" in response.headers else SILENCE_S
            self._follow(response, silence_s)

    def _follow(self, response: Response, silence_s: float) -> None:
        """Handles the events of a response, and raises the reason for its end."""
        endpoint = response.connection.node.endpoint
        parser = EventParser()
        try:
            for event in self._events(response, silence_s, parser):
                if self._closed.is_set():
                    break
                self._take(event.name, event.data)
                if event.position is not None:
                    self._reached(event.position)
            raise EOFError(f"{endpoint} has ended its answer")
        except (OSError, EOFError) as error:
            if parser.unfinished_s < SLOW_SNAPSHOT_S:
                raise
            raise SlowSnapshot(
                f"the snapshot from {endpoint} was still incomplete after {parser.unfinished_s:.0f} s, and a node allows"
                " 120 s for it: follow less data, or use a faster link"
            ) from error

    def _open(self) -> Response:
        self._is_fallback = False
        if response := self._ask(self._node):
            return response

        # That node may be the only one that is cut off.
        newest = find_newest(self._registry)
        while not (response := self._ask(newest)):
            # Even the best node has no quorum, and an old state is better than none.
            self._is_fallback = True
        return response

    def _ask(self, node: Node | None) -> Response | None:
        """Opens the stream. Returns `None` if a node has no quorum, and a stale state would do."""
        self._is_outdated = False
        request = self._request()
        if not self._is_awaited():
            # The stream stays with the cluster that it reaches, and the name may have moved to another one.
            request = request._replace(patient_until=math.inf)

        accepts_stale = self._accepts_stale()
        may_fall_back = accepts_stale and not self._is_fallback

        def note_problem(error: Exception) -> None:
            self._note_problem(error)
            if may_fall_back and error_code(error) == "no_leader":
                raise error

        # Nodes that do not name their cluster wait in silence for a position from another one.
        timeout = _stream.ANSWER_S if self._is_old_cluster else _stream.OPEN_S
        stagger = SEARCH_S / max(len(self._registry.endpoints) - 1, 2) if accepts_stale else _stream.ANSWER_S
        call = self._new_call(request, stagger, timeout)
        call.first_route = node
        call.needs_quorum = not accepts_stale
        call.on_problem = note_problem

        try:
            return cast(Response, call.run().body)
        except RoostError as error:
            if self._is_old_cluster and isinstance(error, Unavailable) and error.__cause__ is None:
                self._is_old_cluster = False
                self._forget_position()
            if error.code != "no_leader" or not may_fall_back:
                raise
            return None

    def _note_problem(self, error: Exception) -> None:
        super()._note_problem(error)
        self._failed_attempts += 1
        # A single endpoint may stand for several nodes.
        if self._failed_attempts >= max(len(self._registry.endpoints), 3):
            self._note_outage()

    def _warn_if_cut_off(self, error: Exception) -> None:
        # This also concerns subscribers without a state, which may be waiting without a timeout.
        if isinstance(error, SlowSnapshot) and not self._has_warned_of_snapshot:
            self._has_warned_of_snapshot = True
            log.warning("a subscription cannot get its state, but the client keeps trying: %s", error)

        if self._failing_since is None:
            self._failing_since = now()
        if self._warned_of or now() - self._failing_since < STALE_WARNING_S or not (names := self._subjects()):
            return

        self._warned_of = names[0] if len(names) == 1 else f"{names[0]} and {len(names) - 1} more"
        log.warning("the subscription to %s is stale, but the client keeps trying: %s", self._warned_of, error)

    def _note_current(self) -> None:
        """Notes that a node with a quorum has confirmed the states."""
        if self._warned_of:
            log.warning("the subscription to %s is up to date again", self._warned_of)
        self._failing_since = None
        self._warned_of = ""
        self._has_warned_of_snapshot = False

    def _subjects(self) -> list[str]:
        """Returns the names of the subscribers that have a state. The others report an outage by raising an error."""
        raise NotImplementedError

    def _request(self) -> Request:
        """Returns the request for the current subscribers."""
        raise NotImplementedError

    def _is_awaited(self) -> bool:
        """Returns whether a subscriber still waits for its first state in this process."""
        raise NotImplementedError

    def _accepts_stale(self) -> bool:
        """Returns whether a subscriber has no state yet, and may start from a stale one."""
        raise NotImplementedError

    def _take(self, event: str, data: Any) -> None:
        """Handles an event. Raises an error if the response is of no further use."""
        raise NotImplementedError

    def _reached(self, position: int) -> None:
        """Notes that all changes up to a zxid have arrived."""
        raise NotImplementedError

    def _forget_position(self) -> None:
        """Makes the next request ask for whole states."""
        raise NotImplementedError

    def _note_outage(self) -> None:
        """Called when every node has failed, so that there is no point in waiting for a newer state."""
        raise NotImplementedError
