"""A cluster of its own for a suite: `roost dev` on free ports."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile

from suite import PATIENCE_S

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent))
from ports import Ports  # noqa: E402


class DevCluster:
    """A running cluster. `ready` is what `roost dev` has announced."""

    def __init__(self, nodes, *options):
        self.dir = tempfile.TemporaryDirectory()
        self.ports = Ports()
        self.options = ["--nodes", str(nodes), "--base-port", str(self.ports.base), *options]
        self.start()

    def start(self):
        command = ["roost", "--json", "dev", "--dir", self.dir.name, *self.options]
        # The variables name the other cluster.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ROOST_")}
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment)
        text = ""
        while line := self.process.stdout.readline():
            text += line
            try:
                self.ready = json.loads(text)
                return
            except ValueError:
                continue
        self.stop()
        raise AssertionError(f"roost dev has ended: {text}")

    def pid(self, node):
        """Returns the process of a node, counted from 0."""
        pids = subprocess.check_output(["pgrep", "--parent", str(self.process.pid)], text=True).split()
        config = f"{self.dir.name}/{node + 1}/"
        return next(int(pid) for pid in pids if config in pathlib.Path(f"/proc/{pid}/cmdline").read_text())

    def rebuild(self):
        """Replaces the cluster with a new, empty one at the same addresses."""
        self.destroy()
        self.dir = tempfile.TemporaryDirectory()
        self.start()

    def destroy(self):
        self.process.terminate()
        self.process.wait(PATIENCE_S)
        self.process.stdout.close()
        self.dir.cleanup()

    def stop(self):
        self.destroy()
        self.ports.release()
