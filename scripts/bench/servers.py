"""Three servers to be measured, and the programs in C that load them."""

import hashlib
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
# Where the libraries of ZooKeeper are; see ensemble.py.
JARS = os.environ.get("ZOOKEEPER_JARS", "/usr/share/java")
START_S = 120
ZOOKEEPER_POM = HERE / "zookeeper/pom.xml"


def use_current_zookeeper() -> None:
    """Makes later servers run the ZooKeeper of ZOOKEEPER_POM, unless ZOOKEEPER_JARS names another.

    The first call downloads it with Maven, into the user's cache.
    """
    if "ZOOKEEPER_JARS" in os.environ:
        return

    cache = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "roost/zookeeper"
    jars = cache / hashlib.sha256(ZOOKEEPER_POM.read_bytes()).hexdigest()[:16]
    if not jars.exists():
        if not shutil.which("mvn"):
            raise SystemExit("bench: install Maven, or set ZOOKEEPER_JARS to a directory with ZooKeeper's libraries")

        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as project:
            shutil.copy(ZOOKEEPER_POM, project)
            command = ["mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies", "-Dmdep.stripVersion"]
            subprocess.run(command, cwd=project, stdout=sys.stderr, check=True)
            pathlib.Path(project, "target/dependency").rename(jars)

    os.environ["ZOOKEEPER_JARS"] = str(jars)


class Servers:
    """Three servers with their defaults, for as long as the block lasts. `within` precedes their command, and `options` follow it."""

    def __init__(self, kind, binary, parent, within=(), options=()):
        self.dir = pathlib.Path(tempfile.mkdtemp(prefix=f"bench-{kind}-", dir=parent))
        ensemble = [sys.executable, str(HERE.parent / "clients/ensemble.py"), kind, "--defaults"]
        self.command = [*within, *ensemble, "--binary", str(binary), "--dir", str(self.dir / "servers"), *options]

    def __enter__(self):
        self.process = subprocess.Popen(self.command, stdin=subprocess.PIPE)
        ends = time.monotonic() + START_S
        found = self.dir / "servers/env"
        while not found.exists():
            if self.process.poll() is not None or time.monotonic() > ends:
                self.__exit__()
                raise SystemExit("bench: the servers do not start")
            time.sleep(0.1)
        lines = found.read_text().splitlines()
        self.env = dict(line.removeprefix("export ").split("=", 1) for line in lines)
        self.pids = [int(pid) for pid in (self.dir / "servers/pids").read_text().split()]
        return self

    def __exit__(self, *_):
        self.process.stdin.close()
        self.process.wait()
        shutil.rmtree(self.dir)

    def cpu_s(self):
        return cpu_s(self.pids)

    def total(self, file, name):
        """Returns the sum over the servers of a number in /proc/PID/`file`."""
        texts = [pathlib.Path(f"/proc/{pid}/{file}").read_text() for pid in self.pids]
        return sum(int(re.search(rf"^{name}:\s*(\d+)", text, re.MULTILINE)[1]) for text in texts)


def cpu_s(pids):
    """Returns the CPU seconds that processes have used since their start."""
    total = 0
    for pid in pids:
        fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        total += int(fields[11]) + int(fields[12])
    return total / os.sysconf("SC_CLK_TCK")


def build(name, directory):
    """Compiles a load generator; returns its path."""
    program = pathlib.Path(directory) / name
    subprocess.run(["cc", "-O2", "-Wall", "-Wextra", "-o", program, HERE / f"{name}.c"], check=True)
    return program
