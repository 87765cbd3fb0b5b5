"""Runs the scenarios of the Helm chart's test. Start it with scripts/chart-test.sh."""

import os
import shutil
import subprocess
import sys
import time
import traceback
from pathlib import Path

from control_plane import DIRECTORY, ControlPlane
from kubelet import Kubelet
from network import Network, create_bridge, use_cluster_dns
from release import Release
from scenarios import LONG, QUICK, Scenario
from support import LATEST_VERSION, TOOLS, WORK, run

LOG_LINES = 25


def prepare_files() -> None:
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "tmpfs", "/run")

    (WORK / "dev").mkdir(parents=True)
    for device in ["null", "urandom"]:
        (WORK / "dev" / device).touch()
        run("mount", "--bind", f"/dev/{device}", WORK / "dev" / device)

    variables = {
        "current": "ROOST",
        "0.6.0": "ROOST_0_6",
        "0.7.0": "ROOST_0_7",
        "0.8.0": "ROOST_0_8",
        "0.9.0": "ROOST_0_9",
        "0.10.0": "ROOST_0_10",
        "0.11.0": "ROOST_0_11",
        "0.12.0": "ROOST_0_12",
        LATEST_VERSION: "ROOST_LATEST",
    }
    for image, variable in variables.items():
        (WORK / "images" / image).mkdir(parents=True)
        if binary := os.environ.get(variable):
            shutil.copyfile(binary, WORK / "images" / image / "roost").chmod(0o755)

    # Tags that do not reveal their versions.
    (WORK / "images/stable").symlink_to(LATEST_VERSION)
    (WORK / "images/oldstable").symlink_to("0.9.0")

    (WORK / "bin").mkdir()
    (WORK / "bin/kubectl").symlink_to(Path(__file__).resolve().with_name("kubectl.py"))
    (WORK / "bin/helm").symlink_to(TOOLS / "helm")
    (WORK / "bin/roost").symlink_to(WORK / "images/current/roost")
    (WORK / "bin/python3").symlink_to(sys.executable)


def isolate_environment() -> None:
    """Keeps the tools away from the user's own clusters, caches and proxies."""
    names = ["PATH", "TERM", "KUBERNETES_TOOLS", "ROOST_CHECKOUT"]
    kept = {name: os.environ[name] for name in names if name in os.environ}
    os.environ.clear()
    os.environ.update(kept, HOME=str(WORK), KUBECONFIG=str(WORK / "kubeconfig"), PATH=f"{WORK}/bin:{kept['PATH']}")


def select(words: list[str]) -> list[Scenario]:
    if not words:
        return QUICK
    return [item for item in QUICK + LONG if words == ["long"] or any(word in item.__name__ for word in words)]


def print_tail(title: str, log: str) -> None:
    print(f"--- {title}", *log.splitlines()[-LOG_LINES:], sep="\n")


def passes(scenario: Scenario, release: Release) -> bool:
    began = time.monotonic()
    try:
        scenario(release)
    except (AssertionError, OSError, subprocess.TimeoutExpired) as error:
        for pod in release.history():
            print_tail(f"{pod.name} at {pod.address}, exit codes {pod.exit_codes}", pod.log())
        traceback.print_exc()
        print(f"FAILED {scenario.__name__}: {error}")
        return False
    finally:
        release.discard()

    print(f"ok     {scenario.__name__} ({time.monotonic() - began:.0f} s)")
    return True


def main(words: list[str]) -> int:
    if os.getpid() != 1:
        sys.exit("chart-test: this test changes mounts and the network, so start it with scripts/chart-test.sh")
    if words[:1] != ["run"] and not select(words):
        sys.exit(f"chart-test: no scenario matches {' '.join(words)}")

    began = time.monotonic()
    prepare_files()
    isolate_environment()
    create_bridge()
    try:
        api = ControlPlane()
    except AssertionError:
        for log in DIRECTORY.glob("*.log"):
            print_tail(log.name, log.read_text())
        raise
    kubelet = Kubelet(api, Network(api))

    if words[:1] == ["run"]:
        use_cluster_dns()
        return subprocess.call(words[1:] or ["bash"])

    results = [passes(scenario, Release(kubelet, f"team-{index}")) for index, scenario in enumerate(select(words))]
    print(f"== chart: {results.count(True)} passed, {results.count(False)} failed in {time.monotonic() - began:.0f} s")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
