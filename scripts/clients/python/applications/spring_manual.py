"""Follows a Spring section of the manual, so that the secured week runs exactly what the manual prints."""

import re
import shlex
import subprocess
from collections.abc import Mapping

from .cluster import Cluster
from .process import ROOT


class ManualSetup:
    """Creates an application's user and files. `addresses` maps the manual's addresses to those of the cluster."""

    def __init__(self, cluster: Cluster, page: str, name: str, addresses: Mapping[str, str]) -> None:
        directory = cluster.directory / name
        directory.mkdir()
        replacements = {
            **addresses,
            "shop": name,
            "ca.crt": str(cluster.ca),
            "trust.p12": str(directory / "trust.p12"),
            "jaas.conf": str(directory / "jaas.conf"),
        }
        blocks = code_blocks(page, replacements)

        outputs = [run(cluster, line) for line in blocks["bash"].splitlines()]
        self.password = outputs[0].splitlines()[0].partition(":")[2]

        self.jvm_options = blocks.get("text", "").split()
        self.properties = directory / "manual.properties"
        self.properties.write_text(blocks["properties"])
        if "jaas" in blocks:
            (directory / "jaas.conf").write_text(blocks["jaas"].replace("PASSWORD", self.password))


def code_blocks(page: str, replacements: Mapping[str, str]) -> dict[str, str]:
    """Returns the code blocks at the top of a page's Spring section, by language."""
    section = re.search(r"(?s)\n## Spring Cloud.*?\n##", (ROOT / "docs/compatibility" / page).read_text())[0]
    section = re.sub("|".join(map(re.escape, replacements)), lambda found: replacements[found[0]], section)
    return dict(re.findall(r"(?s)```(\w+)\n(.*?)```", section))


def run(cluster: Cluster, line: str) -> str:
    if line.startswith("roost "):
        return cluster.roost(line.removeprefix("roost "))
    return subprocess.run(shlex.split(line), capture_output=True, text=True, check=True).stdout
