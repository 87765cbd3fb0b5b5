"""Generates the tables of the manual and the README, from the raw results alone.

A generated table is recognized by the first cell of its header, and its caption by its first words. A
comment cannot mark them, because the manual that roost serves and prints would show that comment.
"""

import pathlib
import re
from collections.abc import Sequence

from . import summary
from .deployments import Deployments, DrainedDeployments, LargeDeployments, MediumDeployments, capacity_table
from .failovers import Failovers
from .memory import DrainedMemoryGrowth, MemoryGrowth, StateMemory
from .propagation import Propagation
from .results import Results
from .section import Section
from .storms import Storms
from .tables import Table
from .throughput import Throughput

# The sections, in the order in which they run. One that needs only clusters of its predecessor finds
# them warm. Memory comes last, because it depends least on an idle machine.
SECTIONS: tuple[type[Section], ...] = (
    Throughput,
    Propagation,
    Deployments,
    Storms,
    DrainedDeployments,
    LargeDeployments,
    MediumDeployments,
    Failovers,
    StateMemory,
    MemoryGrowth,
    DrainedMemoryGrowth,
)

# Paths in the repository. The raw results are not in docs, because roost embeds every file there.
PAGE = "docs/PERFORMANCE.md"
README = "README.md"
CAPACITY = "docs/operations/CAPACITY.md"
COMPARED = "docs/guides/COMPARED.md"
RESULTS = "benchmarks"
METHOD = "benchmarks/README.md"

CAPTION_START = "*Measured with "
NOT_MEASURED = "This has not been measured."


def results_path(out: pathlib.Path, section: type[Section]) -> pathlib.Path:
    return out / RESULTS / f"{section.NAME}.jsonl"


def load_sections(out: pathlib.Path) -> summary.Sections:
    """Returns the sections that have results."""
    sections = {kind: kind(Results(results_path(out, kind))) for kind in SECTIONS}
    return {kind: section for kind, section in sections.items() if section.results.attempts}


def format_caption(sources: Sequence[Section]) -> str:
    """Returns the paragraph that says how a table was measured. It names the sections if they differ."""
    if not sources:
        return ""

    setups = [section.describe_setup() for section in sources]
    if len(set(setups)) > 1:
        setups = [f"{section.describe_setup()} for the {section.TITLE.lower()}" for section in sources]

    loads = "".join(f" {load}" for section in sources if (load := section.describe_load()))
    return f"\n{CAPTION_START}{'; '.join(dict.fromkeys(setups))}.{loads}*\n"


def format_table(title: str, table: Table) -> str:
    header, *rows = table or [[""], [NOT_MEASURED]]
    lines = ["|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in ([title, *header[1:]], *rows)]
    lines.insert(1, "|---" * len(header) + "|")
    return "\n".join(lines) + "\n"


def replace_table(page: str, title: str, text: str) -> str:
    """Replaces the table whose first cell is `title`, and its caption. If `page` has none, appends `text`."""
    pattern = rf"^\| {re.escape(title)} \|.*\n?(\|.*\n?)*(\n{re.escape(CAPTION_START)}.*\n?)?"
    match = re.search(pattern, page, re.MULTILINE)
    return page[: match.start()] + text + page[match.end() :] if match else f"{page}\n{text}"


def render(out: pathlib.Path) -> dict[pathlib.Path, str]:
    """Returns the content that the pages in `out` should have."""
    sections = load_sections(out)
    paths = [out / name for name in (PAGE, README, CAPACITY, COMPARED, METHOD)]
    files = {path: path.read_text() if path.exists() else "" for path in paths}

    def publish(name: str, title: str, table: Table, *sources: Section) -> None:
        text = format_table(title, table) + format_caption(sources)
        files[out / name] = replace_table(files[out / name], title, text)

    for kind in SECTIONS:
        if section := sections.get(kind):
            publish(PAGE, kind.TITLE, section.table(), section)
        else:
            publish(PAGE, kind.TITLE, [])

    if section := sections.get(Deployments):
        publish(CAPACITY, "HTTP clients", capacity_table(section), section)
    else:
        publish(CAPACITY, "HTTP clients", [])

    publish(README, "Median of all runs", summary.readme_table(sections), *summary.readme_sections(sections))
    publish(COMPARED, "Where roost is behind", summary.losses_table(sections))
    publish(METHOD, "Section of the benchmark", summary.runs_table(sections))
    return files
