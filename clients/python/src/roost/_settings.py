"""Where a cluster is, and how to authenticate to it."""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass, field

ENDPOINTS_DEFAULT = ("127.0.0.1:8081", "127.0.0.1:8082", "127.0.0.1:8083")


def split_endpoints(endpoints: str | Iterable[str]) -> tuple[str, ...]:
    """Returns the distinct endpoints in a list, or in a string with commas."""
    entries = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    return tuple(dict.fromkeys(entry.strip() for entry in entries if entry.strip()))


@dataclass(frozen=True)
class Settings:
    """The endpoints and credentials of one cluster."""

    endpoints: tuple[str, ...]
    auth: str | None = field(default=None, repr=False)
    # By mistake, these can hold a secret instead of its file name.
    auth_file: str | None = field(default=None, repr=False)
    ca: str | None = field(default=None, repr=False)
    cert: str | None = field(default=None, repr=False)
    key: str | None = field(default=None, repr=False)
    is_from_environment: bool = False

    @staticmethod
    def from_environment() -> Settings:
        return Settings(
            split_endpoints(os.environ.get("ROOST_ENDPOINTS", "")) or ENDPOINTS_DEFAULT,
            os.environ.get("ROOST_AUTH"),
            os.environ.get("ROOST_AUTH_FILE"),
            os.environ.get("ROOST_CA") or None,
            os.environ.get("ROOST_CERT") or None,
            os.environ.get("ROOST_KEY") or None,
            is_from_environment=True,
        )

    def name(self, option: str) -> str:
        """Returns what an error message calls `option`."""
        variable = f"ROOST_{option.upper()}"
        is_overridden = option != "endpoints" and getattr(self, option) not in (None, os.environ.get(variable))
        return variable if self.is_from_environment and not is_overridden else f"`{option}`"
