"""Renders a table for the section "Compared with Eureka" of the manual."""

import statistics

from fault_comparison.results import RUNS_MIN, Batch, Run, is_good

SCENARIOS = {
    "one-crash": "One provider crashes",
    "zone-cut": "A zone is cut off",
    "quorum-loss": "Two servers are down",
    "registry-unreachable": "Providers lose the registry",
}

REGISTRIES = {
    "eureka": "Eureka",
    "eureka-tuned": "Eureka",
    "roost-eureka-strict": "roost, strict",
    "roost-eureka-no-stale-strict": "roost, strict, `serve_stale` off",
    "roost-eureka": "roost, protective",
    "roost-eureka-no-stale": "roost, protective, `serve_stale` off",
}

# The heading, the suite's name for the metric, and the number of decimals.
COLUMNS = (
    ("New (s)", "A new provider is not yet listed", 0),
    ("Crashed (s)", "A crashed provider stays listed", 0),
    ("Missing (s)", "Live providers are missing", 0),
    ("Stale (%)", "Lookups are silently stale", 1),
    ("Refused (%)", "Lookups are refused", 1),
    ("Failed at first (%)", "Calls fail on the first attempt", 1),
    ("Failed after retries (%)", "Calls fail after two retries", 1),
)


def cell(runs: list[Run], index: int, decimals: int) -> str:
    """Returns the median of a metric, or a dash if too few runs had an occasion to measure it."""
    values = [run["values"][index] for run in runs if run["values"][index] is not None]
    return f"{statistics.median(values):,.{decimals}f}" if len(values) >= RUNS_MIN else "—"


def render(title: str, batch: Batch) -> str:
    headings = [title, "Registry", *(heading for heading, _, _ in COLUMNS)]
    lines = [f"| {' | '.join(headings)} |", "|" + "---|" * len(headings)]

    for scenario, description in SCENARIOS.items():
        label = f" {description}"
        for target in batch.targets():
            runs = [run for run in batch.row(scenario, target) if is_good(run)]
            if len(runs) < RUNS_MIN:
                continue

            cells = [cell(runs, batch.header["metrics"].index(metric), decimals) for _, metric, decimals in COLUMNS]
            lines.append(f"|{label} | {REGISTRIES[target]} | {' | '.join(cells)} |")
            label = ""

    return "\n".join(lines) + "\n"
