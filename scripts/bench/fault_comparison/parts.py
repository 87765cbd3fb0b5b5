"""What each part of the comparison runs.

A part is one command of the chaos suite. All of its targets therefore share the machine, and have the same clients,
session timeout, faults and seeds.
"""

import dataclasses

TRIAL_DURATION = "20s"


@dataclasses.dataclass(frozen=True)
class Part:
    name: str
    targets: tuple[str, ...]
    scenarios: tuple[str, ...]
    # How many runs overlap on two cores.
    jobs: int
    # Where the results belong, relative to the benchmarks folder.
    file: str
    workload: str = "registry"
    timeout: str = "3s"
    # By default, each scenario has its own duration.
    duration: str | None = None
    # The heading of the part's table under "Compared with Eureka", if it has one.
    table_title: str | None = None

    def options(self, seeds: int) -> list[str]:
        options = ["--workload", self.workload, "--timeout", self.timeout, "--scenario", ",".join(self.scenarios)]
        if self.duration:
            options += ["--duration", self.duration]
        if "random" in self.scenarios:
            # The default adds clock faults, which only some of the targets would get.
            options += ["--faults", "network,process"]
        return [*options, "--seeds", str(seeds), "--resume", "--repeat-late"]

    def trial_options(self) -> list[str]:
        options = ["--workload", self.workload, "--timeout", self.timeout, "--scenario", "zone-cut"]
        return [*options, "--duration", TRIAL_DURATION, "--seeds", "1"]


PEERS = ("zookeeper", "etcd", "ap-described", "ap-careful")
OUTAGES = ("zone-cut", "broken-link", "quorum-loss", "random")

ROOST_FOR_EUREKA = ("roost-eureka-strict", "roost-eureka-no-stale-strict", "roost-eureka", "roost-eureka-no-stale")
EUREKA_SCENARIOS = ("one-crash", "zone-cut", "quorum-loss", "registry-unreachable")

PARTS = {
    part.name: part
    for part in (
        Part(
            "registry",
            targets=("roost-strict", "roost-zk", *PEERS, "rnacos"),
            scenarios=(*OUTAGES, "registry-unreachable", "host-hang", "mass-reconnect", "no-faults"),
            jobs=7,
            file="FAULTS.jsonl",
        ),
        Part(
            "coordination",
            targets=("roost-strict", *PEERS),
            scenarios=OUTAGES,
            jobs=10,
            file="FAULTS.jsonl",
            workload="coordination",
        ),
        Part(
            "eureka-defaults",
            targets=("eureka", *ROOST_FOR_EUREKA),
            scenarios=EUREKA_SCENARIOS,
            jobs=15,
            file="eureka/defaults.jsonl",
            timeout="90s",
            duration="500s",
            table_title="Default settings",
        ),
        Part(
            "eureka-tuned",
            targets=("eureka-tuned", *ROOST_FOR_EUREKA),
            scenarios=EUREKA_SCENARIOS,
            jobs=8,
            file="eureka/tuned.jsonl",
            timeout="15s",
            duration="120s",
            table_title="Tuned",
        ),
    )
}
