"""Generates the tables and charts of the manual and the README, from the raw results alone.

A generated table is recognized by the first cell of its header. A comment cannot mark it, because
the manual that roost serves and prints would show that comment.
"""

import pathlib
import re
import tempfile
from collections.abc import Sequence

from . import overview_tables
from .deployments import Deployments
from .failovers import Failovers
from .faults import Faults
from .imperfect_conditions import Conditions
from .links import Links
from .overview import Overview
from .programs import CURRENT, RELEASES, VERSIONS
from .results import Results, Status
from .section import Section
from .storms import Storms
from .tables import Table, system_name
from .throughput import Throughput
from .warm_storms import WarmStorms

# The sections, in the order in which they run.
SECTIONS: tuple[type[Section], ...] = (
    Overview,
    Throughput,
    Failovers,
    Storms,
    WarmStorms,
    Deployments,
    Faults,
    Links,
    Conditions,
)
# These have their own table of the setup, so that they can be measured on their own.
INDEPENDENT = (Overview, Deployments)
COMPARED_WITH_RELEASES = (Throughput, Failovers, Storms)

# Paths in the repository. The raw results are not in docs, because roost embeds every file there.
PAGE = "docs/PERFORMANCE.md"
CHART = "docs/storm.svg"
WARM_CHART = "docs/warm-storm.svg"
README = "README.md"
CAPACITY = "docs/CAPACITY.md"
RESULTS = "benchmarks"

SETUP_TITLE = "Measured with"
DEPLOYMENTS_SETUP_TITLE = "Deployments measured with"
OVERVIEW_SETUP_TITLE = "Overview measured with"
RUNS_TITLE = "Section of the benchmark"
RELEASES_TITLE = "Compared with the releases"
# The page and the title of each table of the overview.
OVERVIEW_TABLES = {
    (README, "With warm servers"): overview_tables.summary_table,
    (CAPACITY, "HTTP clients"): overview_tables.capacity_table,
    (PAGE, "Repeated deployments"): overview_tables.deployments_table,
    (PAGE, "Memory after deployments"): overview_tables.memory_table,
    (PAGE, "Registration storm"): overview_tables.storms_table,
    (PAGE, "Pause for a caller (ms)"): overview_tables.failover_table,
}

NOT_MEASURED = "This has not been measured."
NOT_MEASURED_CHART = f"""\
<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 60" font-family="sans-serif" font-size="13">
<rect width="760" height="60" fill="white"/>
<text x="380" y="35" text-anchor="middle" fill="#334155">{NOT_MEASURED}</text>
</svg>
"""
# What the sections that share a table of their setup must have in common.
SHARED_SETUP = ("commit", *VERSIONS, "zookeeper", "etcd", "machine")


def results_path(out: pathlib.Path, section: type[Section]) -> pathlib.Path:
    return out / RESULTS / f"{section.NAME}.jsonl"


def load_publishable(out: pathlib.Path, group: Sequence[type[Section]]) -> list[Section]:
    """Returns the complete sections of `group` that were measured with the same programs as its newest one."""
    sections = [section(Results(results_path(out, section))) for section in group]
    started = [section for section in sections if section.results.setup]
    if not started:
        return []

    # Of two sections that have started within the same second, the later one runs last.
    newest = max(reversed(started), key=lambda section: section.results.headers[-1]["at"]).results.setup
    return [
        section
        for section in started
        if section.is_complete() and all(section.results.setup.get(key) == newest.get(key) for key in SHARED_SETUP)
    ]


def setup_table(sections: Sequence[Section]) -> Table:
    if not sections:
        return []

    setup = sections[0].results.setup
    machine = setup["machine"]
    days = sorted({header["at"][:10] for section in sections for header in section.results.headers})
    releases = [f"{system_name(setup, name)}, commit `{setup[name]['commit']}`" for name in RELEASES if name in setup]
    profile = [["Build profile", f"`{setup['profile']}`"]] if "profile" in setup else []
    return [
        ["", ""],
        ["roost", f"{setup[CURRENT]['version']}, commit `{setup['commit'][:8]}`"],
        *([["Earlier releases", "; ".join(releases)]] if releases else []),
        *profile,
        ["Other systems", " and ".join(system_name(setup, name) for name in ("zookeeper", "etcd") if name in setup)],
        ["Machine", f"{machine['cores']} cores ({machine['cpu']}), {machine['memory_gib']} GiB, {machine['kernel']}"],
        ["Date", days[0] if len(days) == 1 else f"{days[0]} to {days[-1]}"],
    ]


def runs_table(sections: Sequence[Section]) -> Table:
    table = [["", "Runs", "Repeated", "Overloaded in every attempt", "Without a result", "CPU load before the start"]]
    by_name = {section.NAME: section for section in sections}

    for name in (section.NAME for section in SECTIONS):
        if name not in by_name:
            table.append([f"`{name}`", "not measured", "", "", "", ""])
            continue

        results = by_name[name].results
        runs = by_name[name].plan()
        counts = [
            len(runs),
            sum(len(results.attempts.get(run, [])) > 1 for run in runs),
            sum(bool(results.figures(run)) and not results.count(run, Status.OK) for run in runs),
            sum(not results.figures(run) for run in runs),
        ]
        # The suite counts its runs itself.
        cells = ["See [its page](FAULTS.md).", "", "", ""] if name == Faults.NAME else [str(count) for count in counts]
        table.append([f"`{name}`", *cells, f"{max(header['cpu_load'] for header in results.headers):.0%}"])

    return table


def releases_table(sections: Sequence[Section]) -> Table:
    compared = [section for section in sections if isinstance(section, COMPARED_WITH_RELEASES)]
    if not compared:
        return []

    names = [system_name(compared[0].results.setup, version) for version in compared[0].versions]
    table = [["", *names, "Ratio to the better release", "Slower beyond the spread"]]
    table += [comparison.row() for section in compared for comparison in section.comparisons()]

    for section in COMPARED_WITH_RELEASES:
        if section not in map(type, compared):
            table.append([f"`{section.NAME}`", "not measured", *[""] * (len(names) + 1)])
    return table


def format_table(title: str, table: Table) -> str:
    header, *rows = table or [[""], [NOT_MEASURED]]
    lines = ["|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in ([title, *header[1:]], *rows)]
    lines.insert(1, "|---" * len(header) + "|")
    return "\n".join(lines) + "\n"


def replace_table(page: str, title: str, table: Table) -> str:
    """Replaces the table whose first cell is `title`. If `page` has none, appends it."""
    text = format_table(title, table)
    match = re.search(rf"^\| {re.escape(title)} \|.*\n?(\|.*\n?)*", page, re.MULTILINE)
    return page[: match.start()] + text + page[match.end() :] if match else f"{page}\n{text}"


def draw_chart(sections: Sequence[Section]) -> str:
    for section in sections:
        if isinstance(section, Storms) and section.curves():
            with tempfile.NamedTemporaryFile("r") as file:
                section.draw(pathlib.Path(file.name))
                return file.read()
    return NOT_MEASURED_CHART


def render(out: pathlib.Path) -> dict[pathlib.Path, str]:
    """Returns the content that the pages and the charts in `out` should have."""
    overviews = [section for section in load_publishable(out, [Overview]) if isinstance(section, Overview)]
    deployments = load_publishable(out, [Deployments])
    others = load_publishable(out, [section for section in SECTIONS if section not in INDEPENDENT])
    sections = [*overviews, *others, *deployments]

    tables = {
        SETUP_TITLE: setup_table(others),
        DEPLOYMENTS_SETUP_TITLE: setup_table(deployments),
        OVERVIEW_SETUP_TITLE: setup_table(overviews),
        RUNS_TITLE: runs_table(sections),
    }
    tables |= {section.TITLE: [] for section in SECTIONS if section.TITLE}
    tables |= {section.TITLE: section.table() for section in sections if section.TITLE}
    tables[RELEASES_TITLE] = releases_table(sections)

    files = {name: (out / name).read_text() if (out / name).exists() else "" for name in (PAGE, README, CAPACITY)}
    for title, table in tables.items():
        files[PAGE] = replace_table(files[PAGE], title, table)
    for (name, title), build in OVERVIEW_TABLES.items():
        files[name] = replace_table(files[name], title, build(overviews[0]) if overviews else [])

    files[CHART] = draw_chart(sections)
    files[WARM_CHART] = next(map(overview_tables.draw_storms, overviews), None) or NOT_MEASURED_CHART
    return {out / name: content for name, content in files.items()}
