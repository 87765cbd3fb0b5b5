"""An etcd client that holds a lock, with the timing of the Go client."""

import contextlib
import itertools
import threading
import time
from typing import Any

from partial_network.clients import ETCD_PORT, RETRY_DELAY_S, RequestError, request
from shared_cluster.clients import encode_key

TTL_S = 5


def call(node: int, method: str, body: dict[str, Any], timeout_s: float = TTL_S) -> Any:
    """Calls a method of etcd's JSON gateway. Raises OSError if it fails."""
    status, response = request(node, ETCD_PORT, f"/v3/{method}", body, timeout_s)
    if status != 200 or response is None or "error" in response:
        raise RequestError(f"{status}: {response}")
    return response


class EtcdLock:
    """A key under a lease, which a thread renews three times per TTL.

    Like the Go client, it gives up the lock if no renewal succeeds for a whole TTL, even if the
    lease still exists.
    """

    def __init__(self, nodes: list[int]) -> None:
        self.nodes = nodes
        self.lease = call(nodes[0], "lease/grant", {"TTL": TTL_S})["ID"]
        self.renewed_at = time.monotonic()
        self.is_lost = False

        call(nodes[0], "kv/put", {"key": encode_key(f"locks/{self.lease}"), "lease": self.lease})
        threading.Thread(target=self.keep_alive, daemon=True).start()

    def keep_alive(self) -> None:
        for attempt, node in enumerate(itertools.cycle(self.nodes), start=1):
            with contextlib.suppress(OSError):
                while self.renew(node):
                    time.sleep(TTL_S / 3)
                self.is_lost = True
                return

            # The Go client is connected to every node, so it only waits after trying them all.
            if attempt % len(self.nodes) == 0:
                time.sleep(RETRY_DELAY_S)

    def renew(self, node: int) -> bool:
        """Returns whether the lock is still held. Raises OSError if `node` cannot tell."""
        remaining_s = self.renewed_at + TTL_S - time.monotonic()
        if remaining_s <= 0:
            return False

        response = call(node, "lease/keepalive", {"ID": self.lease}, remaining_s)
        if int(response["result"].get("TTL", 0)) <= 0:
            return False
        self.renewed_at = time.monotonic()
        return True
