"""What the cluster has applied, in order."""

from dataclasses import dataclass
from typing import Any, NamedTuple

from .cluster import SecuredCluster, eventually

POLL = "/v1/poll?watch=subtree:/writers&watch=data:/shards/assignment"
OPS = {"created": "create", "changed": "set", "deleted": "delete"}


class Write(NamedTuple):
    """No two calls make the same write, so a write also identifies its call."""

    op: str
    path: str
    data: str = ""


@dataclass(frozen=True)
class Change:
    write: Write
    zxid: int
    # When the leader put the write into its log. A deletion has no timestamp, and gets that of the change before it.
    logged_at: float


def _values(response: dict[str, Any]) -> dict[str, str]:
    watches = response["snapshot"]["watches"]
    return {znode["path"]: znode["data"] or "" for watch in watches for znode in watch["znodes"]}


class History:
    def __init__(self, cluster: SecuredCluster) -> None:
        self.changes: list[Change] = []
        self._cluster = cluster
        self._zxid = cluster.ask("GET", POLL)["zxid"]

    def update(self) -> None:
        """Fetches the changes so far. The caller has to do that before the nodes have dropped them."""
        latest = self._cluster.ask("GET", "/v1/znodes/")["zxid"]
        while self._zxid < latest:
            response = self._cluster.ask("GET", f"{POLL}&since={self._zxid}")
            assert not response["reset"], f"the changes after zxid {self._zxid} are no longer available"
            self._zxid = response["zxid"]

            for transaction in response["changes"]:
                for change in transaction["changes"]:
                    write = Write(OPS[change["kind"]], change["path"], change.get("data") or "")
                    logged_at = change["stat"]["mtime_ms"] / 1000 if "stat" in change else self.changes[-1].logged_at
                    self.changes.append(Change(write, transaction["zxid"], logged_at))

    def differences(self, node: int) -> set[tuple[str, str]]:
        """Returns the znodes in which the tree of `node` differs from the result of the changes."""
        response = eventually(lambda: self._cluster.request(node, "GET", POLL), f"the tree of node {node}")
        self.update()

        latest = {change.write.path: change.write for change in self.changes if change.zxid <= response["zxid"]}
        expected = {(path, write.data) for path, write in latest.items() if write.op != "delete"}
        return expected ^ set(_values(response).items())
