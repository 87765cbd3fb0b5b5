"""Clients that all register at once, against servers that deployments have warmed."""

# mypy: allow-untyped-calls

import json
import subprocess
import time

import deploy
import storm
from servers import cpu_s

from .results import Figures
from .storms import HALVES

# The session timeout of the deployment's clients.
SESSION_S = 15
SETTLE_S_MAX = 15


def wait_until_empty(cluster: deploy.Cluster) -> None:
    """Waits until the servers have expired the sessions of the deployment."""
    time.sleep(SESSION_S + storm.EXPIRY_DELAY_S)
    for _ in range(SETTLE_S_MAX):
        before_s = cpu_s(cluster.pids)
        time.sleep(1)
        if cpu_s(cluster.pids) - before_s <= storm.IDLE_CPU_SHARE:
            return


def run_storm(cluster: deploy.Cluster, deployment: deploy.Deployment, clients: int, limit_s: int) -> Figures:
    """Returns the figures of both halves, under the same names as storm.py."""
    wait_until_empty(cluster)

    # An HTTP client registers an instance, so a ZooKeeper client has to do more than open a session.
    protocol = "http" if deployment.server == "roost" else "curator"
    command = [str(deployment.generator), "--json", f"--endpoints={deploy.endpoints(cluster, deployment)}"]
    command += ["bench", "reconnect", f"--protocol={protocol}", f"--clients={clients}", f"--limit={limit_s}s"]
    command.append(f"--timeout-ms={SESSION_S * 1000}")
    output = subprocess.run(command, env=cluster.env, stdout=subprocess.PIPE, check=True).stdout

    figures: Figures = {"clients": clients, "expired": 0, "refused": 0}
    for half, report in zip(HALVES, map(json.loads, output.splitlines()), strict=True):
        figures |= {half: report["ops"], f"{half}_s": max(report["elapsed_ms"], 1) / 1000}
        figures["expired"] += report["errors"].pop("expired", 0)
        figures["refused"] += sum(report["errors"].values())
    return figures
