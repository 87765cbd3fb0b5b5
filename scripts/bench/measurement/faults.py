"""The comparison of CP and AP registries, made by the chaos suite.

The suite resumes, repeats and marks its own runs, and has its own results file and page. This
section only records the outcome of each of its commands.
"""

import hashlib
import json
import pathlib
import subprocess
from typing import ClassVar

from .programs import CURRENT, cache_directory
from .results import DIRECTORIES, Figures, Run, Status
from .running import Bench, log, record
from .section import Section, Sizes

SUITE = "roost-jepsen"
BASELINE = Run("baseline", SUITE)
COMPARISONS = (Run("registry", SUITE), Run("coordination", SUITE))
RENDER = Run("render", SUITE)

# The suite publishes its command line, so that must name roost as a clone of the repository would.
ROOST = "target/dist/roost"
# The suite's exit status if it has finished, but a guarantee was violated or could not be checked.
NOT_ALL_HELD = 1
# The coordination workload makes few requests, so more of its clusters can run at once.
COORDINATION_JOBS_FACTOR = 2
# The suite rejects a higher value of --jobs.
JOBS_MAX = 32
# The fault families of the scenario `random`, which all targets support.
RANDOM_FAULTS = ("--faults", "network,process")
# The lines of the suite's output that report the end of a run.
PROGRESS = ("passed", "FAILED", "with seed")


class Faults(Section):
    NAME = "faults"
    FULL: ClassVar[Sizes] = {
        "registry": {
            "targets": ["roost-strict", "roost-zk", "zookeeper", "etcd", "ap-described", "ap-careful"],
            "options": ["--scenario", "all,no-faults", "--seeds", "3", *RANDOM_FAULTS],
        },
        "coordination": {
            "targets": ["roost-strict", "zookeeper", "etcd", "ap-described", "ap-careful"],
            "options": ["--scenario", "zone-cut,broken-link,quorum-loss,random", "--seeds", "3", *RANDOM_FAULTS],
        },
        "baseline": {"options": []},
    }
    QUICK: ClassVar[Sizes] = {
        "registry": {
            "targets": ["roost-strict", "etcd", "ap-described"],
            "options": ["--scenario", "zone-cut", "--seeds", "1", "--duration", "20s"],
        },
        "coordination": {
            "targets": ["roost-strict", "ap-careful"],
            "options": ["--scenario", "zone-cut", "--seeds", "1", "--duration", "20s"],
        },
        "baseline": {"options": ["--workload", "registry"]},
    }

    def plan(self) -> list[Run]:
        return [BASELINE, *COMPARISONS, RENDER]

    def measure(self, bench: Bench, runs: list[Run]) -> None:
        directory = self.prepare_directory(bench)
        log(f"{self.NAME}: the histories and the suite's output are in {directory}")

        for run in runs:
            if run == RENDER:
                figures = self.publish(bench, directory)
            else:
                figures = self.run_suite(bench, directory, run)
            record(self.results, run, Status.FAILED if "error" in figures else Status.OK, figures)

    def prepare_directory(self, bench: Bench) -> pathlib.Path:
        """Returns the suite's working directory, which only this results file ever uses.

        The suite would resume the runs of another binary that has the same version.
        """
        name = hashlib.sha256(json.dumps(self.results.headers[0]).encode()).hexdigest()[:16]
        directory = cache_directory() / f"faults-{name}"

        link = directory / ROOST
        link.parent.mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(bench.binaries[CURRENT])
        return directory

    def arguments(self, bench: Bench, run: Run) -> list[str]:
        if run == BASELINE:
            command = ["baseline"]
        else:
            command = ["compare", "--publish", "--workload", run.test]

        jobs = bench.fault_jobs
        if run.test == "coordination":
            jobs *= COORDINATION_JOBS_FACTOR
            targets = self.sizes["coordination"]["targets"]
        else:
            # The targets of the registry workload include all others. It is the only one for r-nacos.
            targets = self.sizes["registry"]["targets"] + (["rnacos"] if self.results.setup["rnacos"] else [])

        command += [*self.sizes[run.test]["options"], "--target", ",".join(targets), "--roost", ROOST]
        return [*command, "--jobs", str(min(jobs, JOBS_MAX)), "--resume", "--out", f"target/{run.test}"]

    def run_suite(self, bench: Bench, directory: pathlib.Path, run: Run) -> Figures:
        arguments = self.arguments(bench, run)
        log(f"{self.NAME}: {SUITE} {' '.join(arguments)}")

        errors = []
        with (
            (directory / f"{run.test}.log").open("a", buffering=1) as output,
            subprocess.Popen(
                [str(bench.suite), *arguments],
                cwd=directory,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                errors="replace",
            ) as suite,
        ):
            for line in suite.stdout or ():
                output.write(line)
                if any(word in line for word in PROGRESS) and not line.startswith("starting"):
                    log(f"{self.NAME}: {line.strip()}")
                if line.startswith(("FAILED", "error", f"{SUITE}:")):
                    errors.append(line.strip())

        if suite.returncode == 0 or (suite.returncode == NOT_ALL_HELD and run != BASELINE):
            return {"arguments": arguments, "exit_status": suite.returncode}
        return {"error": "; ".join([f"exit status {suite.returncode}", *errors])}

    def publish(self, bench: Bench, directory: pathlib.Path) -> Figures:
        """Replaces FAULTS.jsonl, and the page and the chart that are generated from it."""
        if missing := [run.test for run in (BASELINE, *COMPARISONS) if not self.results.figures(run)]:
            return {"error": f"the results do not count until these steps pass: {', '.join(missing)}"}

        lines = []
        for run in COMPARISONS:
            for line in (directory / "target" / run.test / "results.jsonl").read_text().splitlines():
                fields = json.loads(line)
                if "failed" in fields:
                    fields["failed"] = [DIRECTORIES.sub("", reason) for reason in fields["failed"]]
                lines.append(json.dumps(fields, separators=(",", ":"), ensure_ascii=False) + "\n")

        path = bench.out / "docs/FAULTS.jsonl"
        path.parent.mkdir(exist_ok=True)
        path.write_text("".join(lines))
        subprocess.run([str(bench.suite), "render", path], check=True)
        return {"lines": len(lines)}

    def problems(self) -> list[str]:
        not_held = [
            f"a run of the {run.test} workload violated a guarantee, was inconclusive or did not start: see FAULTS.md"
            for run in COMPARISONS
            if (figures := self.results.figures(run)) and figures["exit_status"] == NOT_ALL_HELD
        ]
        return super().problems() + not_held
