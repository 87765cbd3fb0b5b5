"""Finds the server that leads a cluster."""

import contextlib
import http.client
import json
from typing import Any

from deploy import Cluster

TIMEOUT_S = 10


def call_etcd(connection: http.client.HTTPConnection, path: str, body: object) -> Any:
    """Returns the response of etcd's JSON gateway, or None if the request fails."""
    try:
        connection.request("POST", path, json.dumps(body))
        response = connection.getresponse()
        content = response.read()
    except (OSError, http.client.HTTPException):
        connection.close()
        return None
    return json.loads(content) if response.status == 200 else None


def is_etcd_leader(connection: http.client.HTTPConnection) -> bool:
    status = call_etcd(connection, "/v3/maintenance/status", {})
    return bool(status) and status.get("leader") == status["header"]["member_id"]


def find_etcd_leader(cluster: Cluster) -> int:
    for number, address in enumerate(cluster.env["ROOST_ZK"].split(","), start=1):
        with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
            if is_etcd_leader(connection):
                return number
    return 0


def find_leader(cluster: Cluster) -> int:
    """Returns the number of the leader. The first server has the number 1."""
    if cluster.env["ROOST_AGAINST"] == "etcd":
        leader = find_etcd_leader(cluster)
    else:
        with contextlib.closing(http.client.HTTPConnection(cluster.env["ROOST_CONTROL"])) as control:
            control.request("GET", "/leader")
            leader = int(control.getresponse().read())

    if not leader:
        raise RuntimeError("the servers have no leader")
    return leader
