"""A client that writes until the cluster has evicted the results of all earlier idempotency keys."""

from .cluster import SecuredCluster, new_key
from .history import History

# A result contains the paths of the created znodes. With long ones, a debug build reaches the limit of 64 MiB several
# times sooner than that of 65,536 results.
NAME_BYTES = 60_000
ZNODES_PER_REQUEST = 4
REQUESTS_PER_ROUND = 16
# Enough to fill the table twice.
ROUNDS_MAX = 35


def evict_results(cluster: SecuredCluster, history: History) -> None:
    # Without `Roost-Sent-After`, a copy is applied again once its result is gone, which proves the eviction.
    marker = ("POST", "/v1/znodes/flood/marker-?sequential=true&parents=true", None, new_key())
    original = cluster.ask(*marker)["path"]

    for _ in range(ROUNDS_MAX):
        _write_round(cluster)
        history.update()
        if cluster.ask(*marker)["path"] != original:
            return
    raise AssertionError("the table of idempotency results did not overflow")


def _write_round(cluster: SecuredCluster) -> None:
    """Creates ephemeral znodes, because closing their session is the cheapest way to delete them."""
    session = cluster.ask("POST", "/v1/sessions", {"timeout_ms": 600_000})
    in_session = {"Roost-Session": session["token"]}

    create = {"op": "create", "path": f"/flood/{'x' * NAME_BYTES}", "mode": "ephemeral", "sequential": True}
    for _ in range(REQUESTS_PER_ROUND):
        cluster.ask("POST", "/v1/multi", {"ops": [create] * ZNODES_PER_REQUEST}, in_session | new_key())
    cluster.ask("DELETE", f"/v1/sessions/{session['session']}", headers=in_session | new_key())
