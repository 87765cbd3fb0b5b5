"""The cases in which every provider is replaced."""

import contextlib

import deploy

from .nodes import cpu_limit, track_log_entries
from .trial import Figures, Phase, Phases, Trial

PROVIDERS = 6_000
CONSUMERS = 4_000
PHASE_S_MAX = 60


def extract_figures(report: deploy.Report) -> Figures:
    return {
        "time_s": report["elapsed_ms"] / 1000,
        "cpu_s": report["server_cpu_ms"] / 1000,
        "client_cpu_s": report["client_cpu_ms"] / 1000,
        "lost": report["lost_sessions"],
        "copies": report["copies"],
        "failed": sum(report["timeouts"].values()) + sum(report["errors"].values()),
    }


def replace_providers(trial: Trial, *, is_secure: bool, cores: float | None = None) -> Phases:
    """If the nodes are limited to a fraction of a core, they get that fraction of the clients."""
    share = cores or 1
    deployment = deploy.Deployment(
        server="roost",
        protocol="http",
        binary=trial.binary,
        generator=trial.generator,
        options=[f"--consumers={trial.scaled(round(share * CONSUMERS))}", f"--limit={PHASE_S_MAX}s"],
        providers=trial.scaled(round(share * PROVIDERS)),
        is_secure=is_secure,
        restart="after" if is_secure and not cores else None,
    )

    limit = cpu_limit(cores) if cores else contextlib.nullcontext()
    with limit as throttle, deploy.start_cluster(deployment) as cluster:
        entries = track_log_entries(cluster)
        for report in deploy.run_clients(cluster, deployment):
            name = report["phase"]
            figures = extract_figures(report) | entries.take()

            if name == "start" and throttle:
                throttle(cluster.pids)
            elif name == "verify" and deployment.restart:
                name = "restart"
            elif name == "verify":
                # This phase only waits for the next heartbeats, which reveal the last lost sessions.
                figures = {"lost": figures["lost"]}
            yield Phase(name, figures, report["is_complete"])
