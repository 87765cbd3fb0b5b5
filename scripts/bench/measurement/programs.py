"""Builds and identifies the programs that are measured."""

import hashlib
import os
import pathlib
import platform
import re
import subprocess
import tempfile
from typing import Any

from partial_network.systems import Etcd, first_line

ROOT = pathlib.Path(__file__).resolve().parents[3]

# The profile of the packages, which the README recommends for real use.
PROFILE = "dist"


class SetupError(Exception):
    """Something that the benchmarks require is missing."""


def cache_directory() -> pathlib.Path:
    return pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "roost/measure"


def resolve_commit(name: str) -> str:
    command = ["git", "rev-parse", "--verify", "--quiet", f"{name}^{{commit}}"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise SetupError(f"this clone lacks the commit {name}: if it is shallow, run `git fetch --unshallow`")
    return result.stdout.strip()


def build(commit: str) -> pathlib.Path:
    """Returns the binary of roost at `commit`, and builds it unless the user's cache has it.

    The working tree is never built. roost embeds its manual, so writing the tables would change the
    binary, and the benchmarks could not resume.
    """
    binary = cache_directory() / resolve_commit(commit) / PROFILE / "roost"
    if binary.exists():
        return binary

    print(f"Building roost at {commit[:8]}. This can take 40 minutes.", flush=True)
    binary.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=binary.parent) as source:
        archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True)
        subprocess.run(["tar", "-x"], cwd=source, input=archive.stdout, check=True)

        options = ["--profile", PROFILE, "--package", "roost", "--bin", "roost", "--target-dir", "target"]
        subprocess.run(["cargo", "build", "--locked", *options], cwd=source, check=True)
        pathlib.Path(source, "target", PROFILE, "roost").rename(binary)

    return binary


def version_number(text: str) -> str:
    match = re.search(r"\d+(\.\d+)+", text)
    if not match:
        raise SetupError(f"expected a version, found {text!r}")
    return match[0]


def sha256(path: pathlib.Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def describe_binary(binary: pathlib.Path) -> dict[str, str]:
    return {"version": version_number(first_line([str(binary), "--version"])), "sha256": sha256(binary)}


def describe_peers() -> dict[str, str]:
    """Returns the versions of the other systems. ZOOKEEPER_JARS must be set."""
    zookeeper = ["java", "-cp", f"{os.environ['ZOOKEEPER_JARS']}/*", "org.apache.zookeeper.version.VersionInfoMain"]
    return {
        "zookeeper": version_number(first_line(zookeeper)),
        "java": first_line(["java", "--version"]).split()[1],
        "etcd": version_number(Etcd().version()),
    }


def describe_machine() -> dict[str, Any]:
    model = re.search(r"^model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return {
        "cores": len(os.sched_getaffinity(0)),
        "cpu": model[1] if model else platform.machine(),
        "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30),
        # The rest of the name can identify a host or its provider.
        "kernel": f"{platform.system()} {version_number(platform.release())}",
    }
