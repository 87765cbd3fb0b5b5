"""The topologies to measure.

Nodes are named by letters. `A` is the leader when the fault begins, and the followers get the other
letters in the order of their IDs. A link is a pair of letters, such as `AB`.
"""

import enum
import itertools
from collections.abc import Iterator
from dataclasses import dataclass

LETTERS = "ABCDE"


class Fault(enum.Enum):
    """How the link `XY` is broken."""

    # All packets between X and Y are dropped.
    CUT = "cut"
    # All packets from X to Y are dropped.
    DROP = "drop"
    # Connections that X opens to Y are dropped. Those that Y opens to X work in both directions.
    BLOCK = "block"
    # Like BLOCK, but X receives a reset.
    REFUSE = "refuse"


@dataclass(frozen=True)
class Topology:
    """A cluster with broken links and stopped nodes."""

    name: str
    voters: int
    fault: Fault
    # The broken links, separated by spaces.
    links: str
    # The nodes that are killed when the fault begins.
    down: str = ""
    # The nodes that miss the last writes before the fault.
    stale: str = ""

    def running(self) -> list[str]:
        return [node for node in LETTERS[: self.voters] if node not in self.down]

    def broken_links(self) -> list[str]:
        """Returns the broken links between running nodes."""
        return [link for link in self.links.split() if set(link).isdisjoint(self.down)]

    def connected_majority(self) -> set[str]:
        """Returns the majority that intact links connect, over any number of hops, or no nodes."""
        broken = [set(link) for link in self.broken_links()]
        components = [{node} for node in self.running()]

        for pair in map(set, itertools.combinations(self.running(), 2)):
            if pair not in broken:
                joined = {node for component in components if component & pair for node in component}
                components = [component for component in components if not component & pair] + [joined]

        largest = max(components, key=len)
        return largest if len(largest) * 2 > self.voters else set()


def between(sources: str, destinations: str) -> str:
    """Returns the links from each of `sources` to each of `destinations`."""
    return " ".join(source + destination for source in sources for destination in destinations)


def all_except(intact: str) -> str:
    """Returns the links between five nodes, except for those in `intact`."""
    kept = [set(link) for link in intact.split()]
    return " ".join(a + b for a, b in itertools.combinations(LETTERS, 2) if {a, b} not in kept)


def three_voters() -> Iterator[Topology]:
    # Apart from symmetry, these are all graphs of two-way cuts.
    cuts = {
        "leader-follower": "AB",
        "followers": "BC",
        "leader-alone": "AB AC",
        "follower-alone": "AB BC",
        "all": "AB AC BC",
    }
    for name, links in cuts.items():
        yield Topology(f"3-cut-{name}", 3, Fault.CUT, links)

    directed = {
        "leader-to-follower": "AB",
        "follower-to-leader": "BA",
        "follower-to-follower": "BC",
        "leader-to-all": "AB AC",
        "all-to-leader": "BA CA",
        "follower-to-all": "BA BC",
        "all-to-follower": "AB CB",
        "cycle": "AB BC CA",
    }
    for fault in (Fault.DROP, Fault.BLOCK, Fault.REFUSE):
        for name, links in directed.items():
            yield Topology(f"3-{fault.value}-{name}", 3, fault, links)

    yield Topology("3-down-cut-leader-follower", 3, Fault.CUT, "AB", down="C")
    yield Topology("3-down-block-leader-to-follower", 3, Fault.BLOCK, "AB", down="C")
    yield Topology("3-down-block-follower-to-leader", 3, Fault.BLOCK, "BA", down="C")
    yield Topology("3-leader-down-refuse-follower-to-follower", 3, Fault.REFUSE, "BC", down="A")


def five_voters() -> Iterator[Topology]:
    cuts = {
        "leader-follower": "AB",
        "leader-reaches-two": "AD AE",
        "leader-reaches-one": "AC AD AE",
        "leader-alone": between("A", "BCDE"),
        "leader-in-minority": between("AB", "CDE"),
        "leader-in-majority": between("ABC", "DE"),
        "star-around-leader": all_except("AB AC AD AE"),
        "star-around-follower": all_except("BA BC BD BE"),
        "chain-leader-first": all_except("AB BC CD DE"),
        "chain-leader-second": all_except("BA AC CD DE"),
        "chain-leader-third": all_except("BC CA AD DE"),
        "ring": all_except("AB BC CD DE EA"),
        "leader-is-bridge": between("BC", "DE"),
        "follower-is-bridge": between("AB", "DE"),
        "two-pairs": all_except("AB CD"),
        "all": all_except(""),
    }
    for name, links in cuts.items():
        yield Topology(f"5-cut-{name}", 5, Fault.CUT, links)

    directed = {
        "leader-to-follower": "AB",
        "follower-to-leader": "BA",
        "leader-to-three": between("A", "CDE"),
        "three-to-leader": between("CDE", "A"),
        "leader-to-all": between("A", "BCDE"),
        "all-to-leader": between("BCDE", "A"),
    }
    for fault in (Fault.DROP, Fault.BLOCK, Fault.REFUSE):
        for name, links in directed.items():
            yield Topology(f"5-{fault.value}-{name}", 5, fault, links)


def five_voters_with_one_down() -> Iterator[Topology]:
    cuts = {
        "leader-follower": "AB",
        "leader-reaches-one": "AC AD",
        "leader-alone": "AB AC AD",
        "star-around-follower": all_except("BA BC BD"),
        "chain-leader-first": all_except("AB BC CD"),
        "two-pairs": between("AB", "CD"),
    }
    for name, links in cuts.items():
        yield Topology(f"5-down-cut-{name}", 5, Fault.CUT, links, down="E")

    for fault in (Fault.DROP, Fault.BLOCK, Fault.REFUSE):
        yield Topology(f"5-down-{fault.value}-leader-to-two", 5, fault, "AC AD", down="E")
        yield Topology(f"5-down-{fault.value}-two-to-leader", 5, fault, "CA DA", down="E")


def old_logs() -> Iterator[Topology]:
    """Yields topologies in which only B reaches a majority directly, but its log is old."""
    star = all_except("BC BD BE")
    yield Topology("5-old-log-leader-alone", 5, Fault.CUT, star, stale="B")
    yield Topology("5-old-log-leader-down", 5, Fault.CUT, star, down="A", stale="B")
    yield Topology("5-old-log-follower-down", 5, Fault.CUT, star, down="E", stale="B")


TOPOLOGIES = {
    topology.name: topology for topology in (*three_voters(), *five_voters(), *five_voters_with_one_down(), *old_logs())
}
