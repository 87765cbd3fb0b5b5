"""The paths and helpers that all parts of the chart's test share."""

import os
import shlex
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")

# This directory is on a file system that exists only in the test's mount namespace.
WORK = Path("/run/chart-test")
TOOLS = Path(os.environ["KUBERNETES_TOOLS"])
# The address of the control plane and the name server, in the test's own network.
GATEWAY = "10.88.0.1"
GATEWAY_V6 = "fd00:88::1"
CHECKOUT = os.environ["ROOST_CHECKOUT"]
TIMEOUT_S = 180

_RELEASES = (Path(__file__).resolve().parents[1] / "released/versions.txt").read_text().splitlines()
# The commit of each released version, oldest first.
RELEASED_COMMITS = dict(line.split()[:2] for line in _RELEASES if not line.startswith("#"))
LATEST_VERSION = list(RELEASED_COMMITS)[-1]


def gateway_for(address: str) -> str:
    return GATEWAY_V6 if ":" in address else GATEWAY


def run(*command: str | Path, stdin: str = "") -> str:
    """Runs a command that must succeed, and returns its output."""
    result = subprocess.run(command, check=False, input=stdin, capture_output=True, text=True, timeout=2 * TIMEOUT_S)
    assert result.returncode == 0, f"{' '.join(map(str, command))}:\n{result.stdout}{result.stderr}"
    return result.stdout


def failure_of(*command: str | Path) -> str:
    """Runs a command that must fail, and returns its output."""
    result = subprocess.run(command, check=False, input="", capture_output=True, text=True, timeout=TIMEOUT_S)
    assert result.returncode != 0, f"{command} succeeded: {result.stdout}"
    return result.stdout + result.stderr


def wait_until(description: str, condition: Callable[[], T]) -> T:
    """Returns the first true result of `condition`. Network errors count as false."""
    deadline = time.monotonic() + TIMEOUT_S
    last_error = None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except OSError as error:
            last_error = error
        time.sleep(0.2)
    raise AssertionError(f"timed out waiting until {description} (last error: {last_error})")


def spawn(target: Callable[..., object], *args: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=args, daemon=True)
    thread.start()
    return thread


def issue_certificate(directory: Path, names: list[str]) -> None:
    """Creates a new CA and a certificate that only allows serverAuth, with cert-manager's file names."""
    directory.mkdir(exist_ok=True)
    request = shlex.split("openssl req -x509 -days 90 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256")
    run(*request, "-subj", "/CN=ca", "-keyout", directory / "ca.key", "-out", directory / "ca.crt",
        "-addext", "keyUsage=keyCertSign")
    run(*request, "-subj", "/CN=server", "-keyout", directory / "tls.key", "-out", directory / "tls.crt",
        "-CA", directory / "ca.crt", "-CAkey", directory / "ca.key",
        "-addext", "basicConstraints=critical,CA:FALSE",
        "-addext", "extendedKeyUsage=serverAuth",
        "-addext", f"subjectAltName={','.join(names)}")
