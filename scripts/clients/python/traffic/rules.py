"""The two rules that hold in every row, whatever the table has recorded, with the exceptions that the manual names.

1. An operator's drain or exclusion ends only by an operator, by its deadline, or by evidence of a restart.
2. An instance that says that it is down or disabled gets no traffic.
"""

from collections.abc import Iterator

from .play import STARTS, Steps, Table

EUREKA = ("eureka", "e-java")
NACOS = ("nacos", "n-grpc", "n-pers")
# Their formats have no status, so they cannot be drained or overridden.
FIXED_FORMATS = ("motan", "kratos", "srvset", "custom")
# A restart sends nothing but a registration as `up`.
RESTART_BY_REGISTERING = ("eureka", "nacos")
# After the deadline, any registration counts. So it does for a Nacos provider that starts as unhealthy.
RESTART_AFTER_DEADLINE = ("consul", "eureka", "n-pers", "nolease")
# Without a start time, a restart looks like any other deletion and creation of the znode.
RESTART_BY_RECREATING = ("textbk",)
# These stay drained although they deregister, because they repeat their run ID, start time, URL or lease.
IDENTIFIED = ("native", "e-java", "curatr", "spring", "d-app", "triple", "dubbo", "etcd", "gozero")


def obstacles(way: str, history: list[tuple[str, int]]) -> set[str]:
    """Returns why an instance must get no traffic after the steps in `history`, each with its status."""
    found: set[str] = set()
    state, is_overdue, is_set_up = "up", False, False
    starts_unhealthy = way == "nacos" and history[0][0] == "unhealthy"

    for step, status in history:
        state = step if step in STARTS else "up" if step in ("restart", "respawn") else state
        was_down = "unhealthy" in found
        is_unknown = (step, status) == ("beat", 404)
        is_registration = step in (*STARTS, "again") or (step == "update" and way not in NACOS) or is_unknown
        if status >= 300 and not is_unknown:
            continue

        if step in ("drain", "deadline"):
            found.add("drain")
            is_overdue = step == "deadline"
        if (
            step in ("undrain", "restart", "respawn")
            or (step == "leave" and way not in IDENTIFIED)
            or (is_registration and state == "up" and way in RESTART_BY_REGISTERING)
            or (is_registration and is_overdue and way in RESTART_AFTER_DEADLINE)
            or (is_registration and is_overdue and starts_unhealthy)
            or (step in (*STARTS, "again") and way in RESTART_BY_RECREATING)
        ):
            found.discard("drain")

        if step == "override" and way not in FIXED_FORMATS:
            found.add("override")
        if step == "lift":
            found.discard("override")

        # The protocol's own exclusion ends with the registration.
        if step == "disable":
            found.add("disable")
        if step in ("enable", "leave", "deadline") or (step == "restart" and way == "n-grpc"):
            found.discard("disable")

        if is_registration or step in ("restart", "respawn"):
            found = found - set(STARTS) | ({state} - {"up"})
        if step == "enable" and way in NACOS:
            found.discard("disabled")
        # In Nacos, a heartbeat says that the instance is healthy.
        if step == "beat" and way == "nacos":
            found.discard("unhealthy")

        # Eureka's UP is an explicit override of one instance, which outranks that of the service. It exists only if
        # the instance has needed it, and ends when that leaves, or recovers as up.
        if step == "enable" and way in EUREKA:
            is_set_up = bool(found)
            found.discard("unhealthy")
        if step in ("leave", "deadline") or (was_down and step in ("up", "restart")):
            is_set_up = False

    return found - {"disabled", "override"} if is_set_up else found


def violations(table: Table) -> Iterator[str]:
    for steps, row in table.items():
        for way, cell in row.items():
            beginnings: list[Steps] = [steps[: index + 1] for index in range(len(steps))]
            found = obstacles(way, [(each[-1], table[each][way].status) for each in beginnings])
            if found and cell.callers:
                yield f"{' '.join(steps)}: {way} gets traffic despite {', '.join(sorted(found))}"
