"""What a framework's module has to say about each of its applications."""

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING

from .cluster import Cluster
from .process import Command

if TYPE_CHECKING:
    from .deployment import Deployment


class Application:
    """A provider and a consumer of one service. Subclasses create their users in the constructor."""

    # The path of the consumer's health endpoint, if it has one.
    health_path = ""
    # The manual's pause after a drain, and before the next one.
    pause_s = 2.0
    # Whether one provider is drained while the nodes restart, which makes it reconnect and register again.
    is_drained_during_restart = False
    # Whether a provider briefly leaves the list when it reconnects, so that consumers fall back to the drained one.
    is_unlisted_on_reconnect = False
    # Matches the log lines that report a problem.
    complaint = re.compile(r"\b(WARN|WARNING|ERROR|FATAL)\b")

    def __init__(self, cluster: Cluster, name: str, service: str) -> None:
        self.cluster = cluster
        self.name = name
        self.service = service

    def provider(self, port: int) -> Command:
        """Returns a provider that registers 127.0.0.1:PORT, and whose reply contains the port."""
        raise NotImplementedError

    def consumer(self, port: int) -> Command:
        """Returns a consumer whose `GET /call` calls a provider once, and returns the reply or a 5xx status."""
        raise NotImplementedError

    def expected_complaints(self) -> Mapping[str, str]:
        """Maps a step, or `*` for all, to a pattern of the complaints that are no fault of roost."""
        return {}

    def drain(self, port: int, options: str = "") -> None:
        self.cluster.roost(f"drain --ip 127.0.0.1:{port} {options}")

    def override(self, port: int) -> None:
        """Takes a provider out of service, with an override that is named after the application."""
        instance = f"--service {self.service} --ip 127.0.0.1:{port}"
        self.cluster.roost(f"override set {self.name} {instance} --status out_of_service --reason test")

    def skipped_steps(self) -> Mapping[str, str]:
        """Maps each step that does not apply to the reason."""
        return {}

    def check_features(self, deployment: "Deployment") -> None:
        """Checks what only this framework has, such as configuration that refreshes."""
