"""The tables and the chart of the overview, for the README, PERFORMANCE.md and CAPACITY.md."""

import statistics
from collections.abc import Callable

from .deployments import count_failures
from .overview import FAILOVER, MEMORY, OPEN, SECURED, SMALL_SECURED, SYSTEMS, TESTS, Overview
from .programs import CURRENT
from .results import Figures
from .storms import format_storm
from .tables import NO_RESULT, Table, format_spread, system_name

Phases = list[Figures]

# The first deployments only warm the servers. Of the others, the last few count.
WARM_UPS = 2
COUNTED_MAX = 3
# How many deployments share a column in the table of the memory.
MEMORY_GROUP = 4
STORM_TESTS = (OPEN, SMALL_SECURED)
COLOURS = dict(zip(SYSTEMS, ("#2563eb", "#dc2626")))


def deployments(phases: Phases) -> Phases:
    return [phase for phase in phases if phase["phase"] == "deploy" and phase["is_complete"]]


def warm_values(phases: Phases, figure: str) -> list[float]:
    """Returns a time of each deployment that counts, in seconds. None counts if the run did not complete."""
    if not all(phase["is_complete"] for phase in phases):
        return []
    return [phase[figure] / 1000 for phase in deployments(phases)[WARM_UPS:][-COUNTED_MAX:]]


def total(phases: Phases, count: str) -> int:
    return sum(phase[count] for phase in phases)


def describe_end(phases: Phases) -> str:
    """Says why a run has no warm figures."""
    if not phases:
        return NO_RESULT

    steps = {"start": "start of the clients", "deploy": f"deployment {len(phases) - 1}", "verify": "verification"}
    return f"{steps[phases[-1]['phase']]} incomplete after {phases[-1]['elapsed_ms'] / 1000:.0f} s"


def format_summary(phases: Phases) -> str:
    times = warm_values(phases, "current_ms")
    if not times:
        return describe_end(phases)

    lost = total(phases, "lost_sessions")
    return f"{statistics.median(times):.1f} s" + (f" ({lost:,} sessions lost in the whole run)" if lost else "")


def format_warm(phases: Phases, figure: str) -> str:
    values = warm_values(phases, figure)
    return format_spread(values, 1) if values else ""


def format_arrival(storm: Figures | None) -> str:
    if storm is None:
        return NO_RESULT
    if storm["came"] < storm["clients"]:
        return f"only {storm['came']:,} in {storm['came_s']:.0f} s"
    return f"{storm['came_s']:.1f} s"


def security(test: str) -> str:
    return OPEN if test == OPEN else SECURED


def heading(section: Overview, system: str) -> str:
    return system_name(section.results.setup, system) + (", HTTP" if system == CURRENT else "")


def storm_label(section: Overview, test: str) -> str:
    return f"{section.sizes[test]['storm_clients']:,} clients register at once, {security(test)}"


def summary_table(section: Overview) -> Table:
    table = [["", *(heading(section, system) for system in SYSTEMS)]]
    for test in TESTS:
        label = "{providers:,} providers are replaced under {consumers:,} consumers".format(**section.sizes[test])
        cells = [format_summary(section.phases(test, system)) for system in SYSTEMS]
        table.append([f"{label}, {security(test)}", *cells])

    for test in STORM_TESTS:
        cells = [format_arrival(section.figures(test, system).get("storm")) for system in SYSTEMS]
        table.append([storm_label(section, test), *cells])
    return table


def deployments_table(section: Overview) -> Table:
    columns: dict[str, Callable[[Phases], str]] = {
        "Completed": lambda phases: str(len(deployments(phases))),
        "First (s)": lambda phases: "".join(f"{first['current_ms'] / 1000:.1f}" for first in deployments(phases)[:1]),
        "Warm (s)": lambda phases: format_warm(phases, "current_ms") or describe_end(phases),
        "Warm: CPU time (s)": lambda phases: format_warm(phases, "server_cpu_ms"),
        "Failed requests": lambda phases: f"{sum(map(count_failures, phases)):,}",
        "Copies": lambda phases: f"{total(phases, 'copies'):,}",
        "Lost sessions": lambda phases: f"{total(phases, 'lost_sessions'):,}",
        "Left to expire": lambda phases: f"{total(phases, 'left_to_expire'):,}",
    }

    table = [["", *columns]]
    for test in TESTS:
        size = "{providers:,} × {consumers:,}".format(**section.sizes[test])
        for system in SYSTEMS:
            phases = section.phases(test, system)
            cells = [cell(phases) for cell in columns.values()] if phases else [NO_RESULT] + [""] * (len(columns) - 1)
            table.append([f"{size}, {security(test)}: {heading(section, system)}", *cells])
    return table


def memory_table(section: Overview) -> Table:
    values = [phase["server_memory_mib"] for phase in deployments(section.phases(MEMORY))]
    groups = {start: values[start : start + MEMORY_GROUP] for start in range(0, len(values), MEMORY_GROUP)}
    if not groups:
        return []

    return [
        ["", *(f"{start + 1} to {start + len(group)}" for start, group in groups.items())],
        ["The largest node (MiB)", *(format_spread(group, 0) for group in groups.values())],
    ]


def storms_table(section: Overview) -> Table:
    table = [["", *(heading(section, system) for system in SYSTEMS)]]
    for test in STORM_TESTS:
        cells = [format_storm(section.figures(test, system).get("storm")) for system in SYSTEMS]
        table.append([storm_label(section, test), *cells])
    return table


def failover_table(section: Overview) -> Table:
    rows = [
        [label, format_spread([figures["pause_ms"] for figures in rounds], 0), str(total(rounds, "failed"))]
        for label, rounds in section.figures(FAILOVER).items()
    ]
    return [["", heading(section, CURRENT), "Failed writes"], *rows] if rows else []


def capacity_table(section: Overview) -> Table:
    providers, consumers = (section.sizes[OPEN][name] for name in ("providers", "consumers"))
    fleet = f"{providers:,} providers and {consumers:,} consumers"
    rows: dict[str, Callable[[Phases], str]] = {
        f"Starting {fleet}, a few at a time": lambda phases: f"{phases[0]['server_cpu_ms'] / 1000:.0f} s of CPU time",
        "Keeping them connected": lambda phases: f"{phases[-1]['idle_cores']:.2f} cores",
        "Replacing a provider in a mass deployment, and telling its consumers": lambda phases: (
            f"{statistics.median(warm_values(phases, 'server_cpu_ms')) * 1000 / providers:.1f} ms of CPU time"
        ),
        "Peak memory of the largest node": lambda phases: f"{phases[-1]['server_peak_memory_mib']:,} MiB",
    }

    runs = [section.phases(test) for test in (OPEN, SECURED)]
    table = [["", "Open", "Secured"]]
    for label, cell in rows.items():
        table.append([label, *(cell(phases) if warm_values(phases, "current_ms") else NO_RESULT for phases in runs)])
    return table


def draw_storms(section: Overview) -> str | None:
    """Returns a chart with a bar for each storm, or None if there is none."""
    storms = {(test, system): section.figures(test, system).get("storm") for test in STORM_TESTS for system in SYSTEMS}
    rates = {run: storm["came"] / storm["came_s"] for run, storm in storms.items() if storm}
    if not any(rates.values()):
        return None

    def text(x: float, y: int, words: str) -> str:
        return f'<text x="{x:.0f}" y="{y}" fill="#334155">{words}</text>'

    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 225" font-family="sans-serif" font-size="13">',
        '<rect width="760" height="225" fill="white"/>',
        text(20, 24, "Registrations per second, with warm servers"),
    ]
    for test, top in zip(STORM_TESTS, (58, 148)):
        parts.append(text(20, top, storm_label(section, test)))
        for system, y in zip(SYSTEMS, (top + 26, top + 52)):
            rate = rates.get((test, system))
            width = 480 * (rate or 0) / max(rates.values())
            parts += [
                text(40, y, heading(section, system)),
                f'<rect x="190" y="{y - 14}" width="{width:.0f}" height="20" fill="{COLOURS[system]}"/>',
                text(198 + width, y, NO_RESULT if rate is None else f"{rate:,.0f}"),
            ]
    return "\n".join([*parts, "</svg>"]) + "\n"
