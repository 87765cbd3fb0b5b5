"""A light, steady load on a consumer."""

import http.client
import re
import threading
from dataclasses import dataclass

from suite import PATIENCE_S

CALL_INTERVAL_S = 0.1
# A JVM logs a stack trace for each call without a provider, which takes CPU time from the providers that are starting.
STARTING_INTERVAL_S = 1.0


@dataclass
class Reply:
    # 0 if there was no response.
    status: int
    text: str

    @property
    def is_ok(self) -> bool:
        return self.status == 200

    def is_from(self, port: int) -> bool:
        return self.is_ok and str(port) in re.findall(r"\d+", self.text)


def get(port: int, path: str) -> Reply:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return Reply(response.status, response.read().decode(errors="replace").strip())
    except (OSError, http.client.HTTPException) as error:
        return Reply(0, repr(error))
    finally:
        connection.close()


class Load:
    """Makes one call at a time until `stop`, and keeps every reply."""

    def __init__(self, port: int, path: str = "/call") -> None:
        self.replies: list[Reply] = []
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(port, path), daemon=True)
        self._thread.start()

    def _run(self, port: int, path: str) -> None:
        interval_s = STARTING_INTERVAL_S
        while not self._stopped.wait(interval_s):
            self.replies.append(get(port, path))
            if self.replies[-1].is_ok:
                interval_s = CALL_INTERVAL_S

    def next_call(self) -> int:
        """Returns the index in `replies` of the first call that has certainly not begun yet."""
        return len(self.replies) + 1

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()
