"""Runs a release's tests of the Python and JavaScript libraries against the current libraries.

The tests come from the Git history. By default, they are those of the latest release, and a suite that has not changed
since then is left out, because it also runs under its own name. With a commit as the argument, all its suites run.
"""

import ast
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).parents[3]
CHECKOUT = os.environ.get("ROOST_CHECKOUT", ROOT)

# Each suite, and the files with its programs and cases. The paths are relative to scripts/clients.
SUITES = {
    "python/roost_client.py": [],
    "node/roost-client.mjs": [],
    "python/locks.py": ["../../docs/guides/LOCKS.md"],
    "python/tree.py": ["node/tree.mjs", "../../docs/guides/TEXTBOOK.md"],
    "python/calls.py": [
        "python/calls_program.py",
        "node/calls.mjs",
        "../../examples/shards.py",
        "../../examples/shards.mjs",
    ],
    "python/behaviours.py": [
        "python/behaviours_program.py",
        "python/fork_program.py",
        "node/behaviours.mjs",
        "../../clients/behaviours.json",
    ],
}

# A test is left out if its source matches one of these.
EXCLUDED = [
    # Python's private names.
    r"(?<!\bos)\._[a-zA-Z]",
    # JavaScript's inner modules, and properties that roost.d.ts does not declare.
    r"roost-registry/\w+\.js\b|new Instances",
    r"registration\.(address|ask|request|session|token)|service\.(feed|instances)",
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


def read_code(root, name):
    """Returns a file's text or, for a page of the manual, its code samples."""
    file = root / "scripts/clients" / name
    if not file.exists():
        # Until 0.13.0, docs/ had no folders.
        file = root / "scripts/clients" / name.replace("docs/guides/", "docs/")

    text = file.read_text() if file.exists() else ""
    return text.split("```")[1::2] if file.suffix == ".md" else text


def run_suite(folder, name):
    """Returns how many tests have passed and failed."""
    file = folder / "scripts/clients" / name
    command = python_command(file) if file.suffix == ".py" else javascript_command(folder / "roost" / file.name)
    environment = {**os.environ, "work": str(folder), "ROOST_CASES": str(folder / "clients/cases.json")}

    with subprocess.Popen(command, cwd=folder / "roost", env=environment, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout:
            if counts := re.fullmatch(r"(\d+) passed, (\d+) failed\n", line):
                print(f"{name}: {line}", end="", flush=True)
                return int(counts[1]), int(counts[2])
            print(line, end="", flush=True)

    print(f"FAILED {name} has ended early")
    return 0, 1


def main(commit=None):
    latest = (ROOT / "tests/released/versions.txt").read_text().splitlines()[-1].split()[1]
    counts = [(0, 0)]
    with tempfile.TemporaryDirectory() as temporary:
        folder = pathlib.Path(temporary)
        extract(commit or latest, folder)

        for name, files in SUITES.items():
            if not read_code(folder, name):
                print(f"{name} is newer than the release")
            elif not commit and all(read_code(folder, file) == read_code(ROOT, file) for file in [name, *files]):
                print(f"{name} has not changed since the release")
            else:
                counts.append(run_suite(folder, name))

    passed, failed = map(sum, zip(*counts))
    print(f"{passed} passed, {failed} failed")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main(*sys.argv[1:])
