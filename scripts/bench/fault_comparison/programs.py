"""Finds the programs of a comparison, and makes sure that they stay the same until it ends."""

import hashlib
import json
import os
import pathlib
import re
import shutil
import subprocess
from collections.abc import Iterable

from servers import use_current_zookeeper

ROOT = pathlib.Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")

# Debian's etcd is several years older.
ETCD_VERSION_MIN = (3, 7)


class SetupError(Exception):
    """A program is missing, or differs from the one that made the earlier runs."""


def sha256(paths: Iterable[pathlib.Path]) -> str:
    digest = hashlib.sha256()
    for path in sorted(paths):
        digest.update(path.read_bytes())
    return digest.hexdigest()


def find_etcd() -> pathlib.Path:
    program = shutil.which("etcd")
    output = subprocess.check_output([program, "--version"], text=True) if program else ""
    version = re.search(r"(\d+)\.(\d+)", output)

    if not program or not version or (int(version[1]), int(version[2])) < ETCD_VERSION_MIN:
        wanted = ".".join(map(str, ETCD_VERSION_MIN))
        raise SetupError(f"the first etcd on the PATH must be version {wanted} or later")
    return pathlib.Path(program)


class Programs:
    """The programs of the comparison in the directory `out`."""

    def __init__(self, out: pathlib.Path, roost: pathlib.Path, suite: pathlib.Path) -> None:
        self.out = out
        self.roost = self._copy("roost", roost, "cargo build --profile dist")
        self.suite = self._copy("roost-jepsen", suite, "cargo build --release -p roost-jepsen")
        self.roost_hash = sha256([self.roost])

    def prepare(self, targets: Iterable[str]) -> list[str]:
        """Installs and checks the programs of `targets`. Returns the targets, without r-nacos if it is missing."""
        targets = list(targets)

        if "zookeeper" in targets:
            use_current_zookeeper()
            self._pin("ZooKeeper", pathlib.Path(os.environ["ZOOKEEPER_JARS"]).glob("*.jar"))

        if "etcd" in targets:
            self._pin("etcd", [find_etcd()])

        if "rnacos" in targets:
            program = shutil.which("rnacos")
            self._pin("r-nacos", [pathlib.Path(program)] if program else [])
            if not program:
                targets.remove("rnacos")

        if any("eureka" in target for target in targets):
            subprocess.run([ROOT / "scripts/install-eureka.sh"], check=True)
            self._pin("Eureka", [TARGET / "eureka/installed"])

            # The suite looks for Eureka beside the directory of its own binary.
            (self.out / "eureka").unlink(missing_ok=True)
            (self.out / "eureka").symlink_to(TARGET / "eureka")

        return targets

    def _copy(self, name: str, source: pathlib.Path, build_command: str) -> pathlib.Path:
        """Returns a copy of `source`, so that a build during the comparison cannot replace the binary."""
        if not source.is_file():
            raise SetupError(f"{source} does not exist: build it with `{build_command}`")

        copy = self.out / "bin" / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        self._pin(name, [source], advice=f"pass its copy {copy}")

        if not copy.exists():
            partial = copy.with_suffix(".partial")
            shutil.copy(source, partial)
            partial.rename(copy)
        return copy

    def _pin(self, name: str, files: Iterable[pathlib.Path], advice: str = "restore it") -> None:
        """Records the hash of a program's files, and fails if the earlier runs had another one."""
        record = self.out / "programs.json"
        hashes = json.loads(record.read_text()) if record.exists() else {}

        current = sha256(files)
        if hashes.setdefault(name, current) != current:
            raise SetupError(f"the runs in {self.out} used another {name}: {advice}, or start again with another --out")
        record.write_text(json.dumps(hashes, indent=2) + "\n")
