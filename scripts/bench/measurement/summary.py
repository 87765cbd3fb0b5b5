"""The tables that draw on several sections."""

from collections.abc import Mapping

from . import deployments, storms, throughput
from .section import Section
from .systems import REAL_ZOOKEEPER, ROOST_HTTP, ROOST_SECURED, ZOOKEEPER, System
from .tables import Metric, Table

Sections = Mapping[type[Section], Section]


def deployment_cell(section: Section, system: System) -> str:
    cells = [section.cell(metric, system) for metric in (deployments.TIME, deployments.FAILED, deployments.LOST)]
    return "{}; {} failed requests, {} lost sessions".format(*cells)


def comparison_row(section: Section, label: str, metric: Metric) -> list[str]:
    return [label, section.cell(metric, ROOST_HTTP), "not measured", section.cell(metric, REAL_ZOOKEEPER)]


def readme_table(sections: Sections) -> Table:
    setup = next(iter(sections.values())).results.setup
    roost = f"roost {setup['roost']['version']} over HTTP"
    table = [["", roost, "The same with TLS and logins", f"ZooKeeper {setup['zookeeper']} without TLS"]]

    if section := sections.get(deployments.Deployments):
        label = "Seconds to replace {providers:,} providers, and send their data to {consumers:,} consumers"
        cells = [deployment_cell(section, system) for system in (ROOST_HTTP, ROOST_SECURED, deployments.READING_DATA)]
        table.append([label.format(**section.sizes), *cells])

        names = deployment_cell(section, deployments.READING_NAMES)
        table.append(["The same if consumers need only the names, as Dubbo's do", "as above", "as above", names])

    if section := sections.get(storms.Storms):
        cells = [
            f"{section.cell(storms.TIME, system)}; {section.cell(storms.FAILED, system)} failed attempts"
            for system in section.systems.values()
        ]
        table.append([f"Seconds for {section.sizes['clients']:,} clients to connect and register at once", *cells])

    if section := sections.get(throughput.Throughput):
        table.append(comparison_row(section, "Writes per second", throughput.WRITES))
        table.append(comparison_row(section, "Reads per second (only roost's are linearizable)", throughput.READS))
    return table


def losses_table(sections: Sections) -> Table:
    rows = [row for section in sections.values() for metric in section.METRICS for row in section.losses(metric)]
    return [["", "roost", "Better"], *rows]


def setup_table(sections: Sections) -> Table:
    setup = next(iter(sections.values())).results.setup
    machine = setup["machine"]
    days = sorted({header["at"][:10] for section in sections.values() for header in section.results.headers})
    return [
        ["", ""],
        ["roost", f"{setup['roost']['version']}, commit `{setup['commit'][:8]}`, `{setup['profile']}` profile"],
        ["Other systems", f"ZooKeeper {setup['zookeeper']} on Java {setup['java']}, and etcd {setup['etcd']}"],
        ["Machine", f"{machine['cores']} cores ({machine['cpu']}), {machine['memory_gib']} GiB, {machine['kernel']}"],
        ["Date", days[0] if len(days) == 1 else f"{days[0]} to {days[-1]}"],
    ]


def compiler_cell(section: Section) -> str:
    """Returns the share of ZooKeeper's CPU time that its compilers took in the section's main test."""
    metric = Metric("", next(iter(section.TESTS)), "jit_share")
    jvms = [system for system in section.systems.values() if system.server == ZOOKEEPER]
    percentages = [100 * share for system in jvms for share in section.values(metric, system)]
    return metric.cell(percentages) if percentages and section.USES_WARM_CLUSTERS else ""


def runs_table(sections: Sections) -> Table:
    table = [["", "Runs", "Repeated", "Still invalid", "No result", "Loop (ms)", "ZooKeeper's compilers (%)"]]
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
