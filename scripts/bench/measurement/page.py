"""Generates the tables of the manual and the README, from the raw results alone.

A generated table is recognized by the first cell of its header. A comment cannot mark it, because
the manual that roost serves and prints would show that comment.
"""

import pathlib
import re

from . import summary
from .deployments import Deployments, LargeDeployments, capacity_table
from .failovers import Failovers
from .memory import MemoryGrowth, StateMemory
from .propagation import Propagation
from .results import Results
from .section import Section
from .storms import Storms
from .tables import Table
from .throughput import Throughput

# The sections, in the order in which they run.
SECTIONS: tuple[type[Section], ...] = (
    Deployments,
    Storms,
    Throughput,
    Propagation,
    LargeDeployments,
    MemoryGrowth,
    Failovers,
    StateMemory,
)

# Paths in the repository. The raw results are not in docs, because roost embeds every file there.
PAGE = "docs/PERFORMANCE.md"
README = "README.md"
CAPACITY = "docs/CAPACITY.md"
COMPARED = "docs/COMPARED.md"
RESULTS = "benchmarks"

# The page and the title of each table that draws on several sections.
SUMMARIES = {
    (README, "Three runs on warm servers: median (range), and all failures"): summary.readme_table,
    (COMPARED, "Where roost is behind"): summary.losses_table,
    (PAGE, "Measured with"): summary.setup_table,
    (PAGE, "Section of the benchmark"): summary.runs_table,
}

NOT_MEASURED = "This has not been measured."


def results_path(out: pathlib.Path, section: type[Section]) -> pathlib.Path:
    return out / RESULTS / f"{section.NAME}.jsonl"


def load_publishable(out: pathlib.Path) -> summary.Sections:
    """Returns the sections that were measured with the same programs and machine as the newest one."""
    sections = [section(Results(results_path(out, section))) for section in SECTIONS]
    started = [section for section in sections if section.results.attempts]
    if not started:
        return {}

    # Of two sections that have started within the same second, the later one runs last.
    newest = max(reversed(started), key=lambda section: section.results.headers[-1]["at"]).results.setup
    matching = [section for section in started if section.results.setup == newest | {"sizes": section.sizes}]
    return {type(section): section for section in matching}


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


def render(out: pathlib.Path) -> dict[pathlib.Path, str]:
    """Returns the content that the pages in `out` should have."""
    sections = load_publishable(out)
    tables = {place: build(sections) if sections else [] for place, build in SUMMARIES.items()}
    tables |= {(PAGE, kind.TITLE): sections[kind].table() if kind in sections else [] for kind in SECTIONS}
    tables[CAPACITY, "HTTP clients"] = capacity_table(sections[Deployments]) if Deployments in sections else []

    files = {out / name: (out / name).read_text() if (out / name).exists() else "" for name, _ in tables}
    for (name, title), table in tables.items():
        files[out / name] = replace_table(files[out / name], title, table)
    return files
