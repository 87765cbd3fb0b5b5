"""The tables that draw on several sections."""

from collections.abc import Mapping

from . import deployments, storms, throughput
from .section import Section
from .systems import REAL_ZOOKEEPER, ROOST_HTTP, ROOST_SECURED, ZOOKEEPER, System
from .tables import Metric, Table

Sections = Mapping[type[Section], Section]


def deployment_rows(section: Section, label: str, zookeeper: System) -> Table:
    systems = (ROOST_HTTP, ROOST_SECURED, zookeeper)
    times = [section.cell(deployments.TIME, system) for system in systems]
    failures = [
        f"{section.cell(deployments.FAILED, system)} / {section.cell(deployments.LOST, system)}" for system in systems
    ]
    return [[label.format(**section.sizes), *times], ["Failed requests / lost sessions in those runs", *failures]]


def comparison_row(section: Section, label: str, metric: Metric) -> list[str]:
    return [label, section.cell(metric, ROOST_HTTP), "not measured", section.cell(metric, REAL_ZOOKEEPER)]


def readme_table(sections: Sections) -> Table:
    setup = next(iter(sections.values())).results.setup
    roost = f"roost {setup['roost']['version']} over HTTP"
    table = [["", roost, "roost with TLS and logins", f"ZooKeeper {setup['zookeeper']} without TLS"]]

    if section := sections.get(deployments.Deployments):
        label = "Seconds to replace {providers:,} providers, and send their data to {consumers:,} consumers"
        table += deployment_rows(section, label, deployments.READING_DATA)

        label = "Seconds for that if ZooKeeper's consumers read only the names, as Dubbo's do"
        table += deployment_rows(section, label, deployments.READING_NAMES)

    if section := sections.get(deployments.LargeDeployments):
        label = "Seconds to replace {providers:,} providers under {consumers:,} consumers (ZooKeeper: names only)"
        table += deployment_rows(section, label, deployments.READING_NAMES)

    if section := sections.get(storms.Storms):
        systems = (ROOST_HTTP, ROOST_SECURED, storms.CURATOR)
        for label, metric in (
            (f"Seconds for {section.sizes['clients']:,} clients to connect and register at once", storms.TIME),
            ("Failed attempts in those runs", storms.FAILED),
        ):
            table.append([label, *(section.cell(metric, system) for system in systems)])

    if section := sections.get(throughput.Throughput):
        table.append(comparison_row(section, "Writes in a one-second burst", throughput.WRITES))
        table.append(comparison_row(section, "Reads in such a burst (ZooKeeper's may be stale)", throughput.READS))
    return table


def losses_table(sections: Sections) -> Table:
    rows = [row for section in sections.values() for metric in section.METRICS for row in section.losses(metric)]
    return [["", "roost", "Better"], *rows]


def setup_table(sections: Sections) -> Table:
    setup = next(iter(sections.values())).results.setup
    machine = setup["machine"]
    return [
        ["", ""],
        ["roost", f"{setup['roost']['version']}, commit `{setup['commit'][:8]}`, `{setup['profile']}` profile"],
        ["Other systems", f"ZooKeeper {setup['zookeeper']} on Java {setup['java']}, and etcd {setup['etcd']}"],
        ["Machine", f"{machine['cores']} cores ({machine['cpu']}), {machine['memory_gib']} GiB, {machine['kernel']}"],
    ]


def compiler_cell(section: Section) -> str:
    """Returns the share of ZooKeeper's CPU time that its compilers took in the section's runs."""
    metrics = [Metric("", test, "jit_share") for test in section.TESTS]
    jvms = [system for system in section.systems.values() if system.server == ZOOKEEPER]
    percentages = [100 * share for metric in metrics for system in jvms for share in section.values(metric, system)]
    return metrics[0].cell(percentages) if percentages and section.USES_WARM_CLUSTERS else ""


def runs_table(sections: Sections) -> Table:
    conditions = ["Calibration loop (ms)", "ZooKeeper's JIT compilers (% of its CPU time)"]
    table = [["", "Runs", "Repeated", "Still invalid", "No result", *conditions]]
    for section in sections.values():
        results = section.results
        runs = section.plan()
        counts = [
            len(runs),
            sum(len(results.attempts.get(run, [])) > 1 for run in runs),
            sum(results.is_invalid(run) for run in runs),
            sum(not results.figures(run) for run in runs),
        ]
        loop = f"{usual_ms:.0f}" if (usual_ms := results.usual_loop_ms()) else ""
        table.append([f"`{section.NAME}`", *map(str, counts), loop, compiler_cell(section)])
    return table
