"""Runs a release's tests of the Python and JavaScript libraries against the current libraries.

The tests come from the Git history: from the commit in the argument, or else from the latest release. They mostly
wait, and some of them stop nodes, so they run in parallel lanes that each have their own cluster.
"""

import ast
import concurrent.futures
import json
import math
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time

from suite import wait_for

ROOT = pathlib.Path(__file__).parents[3]
CHECKOUT = os.environ.get("ROOST_CHECKOUT", ROOT)

JAVASCRIPT_TESTS = "roost-client.mjs"
# The lanes take about equally long.
LANES = [["roost_client.py"], [JAVASCRIPT_TESTS, "calls.py"], ["locks.py", "behaviours.py"], ["tree.py"]]

# A test is left out if its source matches one of these.
EXCLUDED = [
    # Python's private names.
    r"(?<!\bos)\._[a-zA-Z]",
    # JavaScript's inner modules, and properties that roost.d.ts does not declare.
    r"roost-registry/\w+\.js\b|new Instances|registration\.(address|ask|session|token)|service\.(feed|instances)",
    # It requires that the end of a loop suspends a value that `get()` has read, which was a bug in 0.11.0.
    "test_an_abandoned_loop_holds_no_connection",
]


def extract(commit, folder):
    """Writes the release's tests and the files that they read to `folder`, next to the current JavaScript library."""
    paths = ["scripts/clients", "clients/*.json", "docs", "examples"]
    archive = subprocess.check_output(["git", "-C", CHECKOUT, "archive", commit, *paths])
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)

    shutil.copytree(folder / "scripts/clients/node", folder / "roost")
    shutil.copytree(ROOT / "clients/javascript", folder / "roost/node_modules/roost-registry")


def python_command(file):
    source = file.read_text()
    names = []
    for group in ast.parse(source).body:
        for method in group.body if isinstance(group, ast.ClassDef) else []:
            if not getattr(method, "name", "").startswith("test_"):
                continue
            text = "\n".join(source.splitlines()[method.lineno - 1 : method.end_lineno])
            if not re.search("|".join(EXCLUDED), text):
                names.append(f"{group.name}.{method.name}")
    return [sys.executable, file, *names]


def javascript_command(file):
    # That suite has no option to select tests.
    before, after = file.read_text().split("Object.entries(group)")
    selected = f"Object.entries(group).filter(([, run]) => !RegExp({json.dumps('|'.join(EXCLUDED))}).test(run))"
    file.write_text(before + selected + after)
    return ["node", file]


def run_file(folder, cluster, name):
    """Returns how many tests of a file have passed and failed."""
    if name == JAVASCRIPT_TESTS:
        command = javascript_command(folder / "roost" / name)
    else:
        command = python_command(folder / "scripts/clients/python" / name)

    wrapper = ["bash", "-c", '. "$0" && ROOST_ENDPOINTS=$ROOST_HTTP exec "$@" 2>&1', cluster / "env"]
    environment = {**os.environ, "work": str(folder), "ROOST_CASES": str(folder / "clients/cases.json")}
    log = cluster / f"{name}.log"
    started_at = time.monotonic()
    with log.open("w") as output:
        subprocess.run([*wrapper, *command], cwd=folder / "roost", env=environment, stdout=output, check=False)

    text = log.read_text(errors="replace")
    counts = re.search(r"^(\d+) passed, (\d+) failed$", text, re.MULTILINE)
    passed, failed = map(int, counts.groups()) if counts else (0, 1)
    if failed:
        # scripts/clients.sh would take that line for the total if another lane hangs.
        print(text.replace(counts[0], "") if counts else text)
    print(f"{name}: {passed} passed and {failed} failed in {time.monotonic() - started_at:.0f} s", flush=True)
    return passed, failed


def run_lane(folder, names):
    cluster = pathlib.Path(tempfile.mkdtemp(dir=folder))
    command = [sys.executable, ROOT / "scripts/clients/ensemble.py", "roost", "--binary", shutil.which("roost")]

    # The cluster stops at the end of its stdin.
    with subprocess.Popen([*command, "--dir", cluster], stdin=subprocess.PIPE) as ensemble:
        wait_for(lambda: (cluster / "env").exists() or ensemble.poll() is not None, "the cluster", math.inf)
        return [run_file(folder, cluster, name) for name in names]


def main():
    latest = (ROOT / "tests/released/versions.txt").read_text().splitlines()[-1].split()[1]
    with tempfile.TemporaryDirectory() as name, concurrent.futures.ThreadPoolExecutor(len(LANES)) as pool:
        folder = pathlib.Path(name)
        extract(sys.argv[1] if sys.argv[1:] else latest, folder)

        # An older release has fewer files.
        present = {file.name for file in folder.glob("scripts/clients/*/*")}
        lanes = [pool.submit(run_lane, folder, [name for name in lane if name in present]) for lane in LANES]
        counts = [pair for lane in lanes for pair in lane.result()]

    passed, failed = map(sum, zip(*counts))
    print(f"{passed} passed, {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
