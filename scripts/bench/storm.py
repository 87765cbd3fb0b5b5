#!/usr/bin/env python3
"""How many clients get a session per second, and how many return, when they all come at once.

    cargo build --profile dist
    scripts/bench/storm.py --zookeeper --etcd --secure --svg storm.svg

Starts three servers that share the given processors (--cpus, as for taskset), so that the result says something about a
machine of that size whatever this one has. The clients have the others, if there are any. For each number of clients it measures
how long it takes until all of them have a session, lets them lose their connections at the same moment, and measures how
long it takes until they are back. Each system restarts for each number. Prints a Markdown table; --secure adds a second one, with TLS
and logins. --svg draws the curves, --json writes the figures. With --share 0.1 the servers get a tenth of a processor together, so a
tenth of the clients is as many for them; only root can do that, and others get whole processors.

    scripts/bench/storm.py --ratio

is the short form for tests. For each protocol, without and with TLS, it finds the capacity, which is what the cluster serves within the
patience of its clients, and compares the useful work of one and of four times as many clients. It fails if less than --least of the
useful work is left, or if a living session has ended, in each of three attempts: the speed of a shared machine varies. Its clients have
long sessions, so that their pings do not count, and little patience. With --share, it measures nothing where the share cannot be limited.

    scripts/bench/storm.py --share 0.33 --clients 20000 --former PROGRAM

compares with the last release, which was compiled in the same way: programs with Curator register, and return as new programs. Both versions
take turns. It fails if a registration or a return costs more than --more times as much processor time as before.
"""

import argparse
import contextlib
import json
import os
import pathlib
import resource
import subprocess
import sys
import threading
import time

from servers import Servers

SERVERS = 3
ATTEMPTS = 3
# The clients before each storm.
FIRST_CLIENTS = 300
# With fewer clients, chance would decide.
CAPACITY_MIN = 100
HALVES = ("came", "back")
# The clients' time between both halves.
REST_S = 2
# How late a session can expire, which is one tick of ZooKeeper.
EXPIRY_DELAY_S = 2
# Servers that together use less of a core than this are idle.
IDLE_CPU_SHARE = 0.1
# For each processor of the clients. Handshakes cost clients as much as servers, so with more of them the clients would be measured.
SECURE_CLIENTS_MAX = 20_000
# Open files that a process needs besides its clients' connections.
OTHER_FILES = 100
# The protocols of roost's clients, and the variables with the addresses for them.
PROTOCOLS = {"zookeeper": "ROOST_ZK", "curator": "ROOST_ZK", "http": "ROOST_HTTP", "eureka": "ROOST_EUREKA", "consul": "ROOST_CONSUL", "xds": "ROOST_XDS", "etcd": "ROOST_ETCD"}
COLOURS = {"roost": "#2563eb", "zookeeper": "#dc2626", "etcd": "#d97706"}


def processors(text):
    """Returns the numbers in a list as for taskset, such as 0,2-3."""
    ranges = [part.split("-") for part in text.split(",")]
    return {number for ends in ranges for number in range(int(ends[0]), int(ends[-1]) + 1)}


def limited_group(share):
    """Returns a control group whose processes get this share of a processor, or None if this machine does not allow it."""
    # Short periods, so that the servers stand still for some ms only. Other programs must not take their share.
    period_us = 10_000
    quota_us = int(share * period_us)
    root = pathlib.Path("/sys/fs/cgroup")
    limits = {"cpu.max": f"{quota_us} {period_us}", "cpu.weight": "10000"}
    if (root / "cpu").exists():
        root = root / "cpu"
        limits = {"cpu.cfs_period_us": str(period_us), "cpu.cfs_quota_us": str(quota_us), "cpu.shares": "262144"}
    group = root / f"storm-{threading.get_native_id()}"
    try:
        group.mkdir()
        for name, value in limits.items():
            (group / name).write_text(value)
    except OSError as error:
        print(f"storm: the servers cannot be limited to a share of a processor: {error}", file=sys.stderr)
        with contextlib.suppress(OSError):
            group.rmdir()
        return None
    return group


@contextlib.contextmanager
def share_of_processor(share):
    """Yields what has to stand before a command so that it gets this share of a processor."""
    group = limited_group(share) if share else None
    if group is None:
        yield []
        return
    try:
        yield ["sh", "-c", f'echo $$ > {group}/cgroup.procs && exec "$@"', "sh"]
    finally:
        group.rmdir()


def warm_up(servers: Servers, command: list[str], storms: int, args: argparse.Namespace) -> None:
    """Runs both halves of several storms, and waits until the servers have removed their sessions."""
    for _ in range(storms):
        subprocess.run(command, env=servers.env, input=b"\n", stdout=subprocess.DEVNULL, check=True)

    # The clients leave without closing their sessions, so the servers still have to expire them.
    time.sleep(args.session_ms / 1000 + EXPIRY_DELAY_S)
    for _ in range(args.seconds):
        before_s = servers.cpu_s()
        time.sleep(1)
        if servers.cpu_s() - before_s <= IDLE_CPU_SHARE:
            return
    raise SystemExit("storm: the servers are still busy after the warm-up")


def storm(kind, clients, args, protocol="zookeeper", uses_tls=False, is_secure=False, program=None, warm_ups=0):
    """Returns the figures of one storm. Each half has the clients that came, the seconds, and the CPU seconds of the servers. `program` is that
    of roost's servers, if it is another one than that of the clients. `warm_ups` storms of the same size come first."""
    figures = {"clients": clients, "expired": 0, "refused": 0}
    within = [*args.within, "taskset", "--cpu-list", args.cpus]
    options = ["--secure"] * is_secure + ["--etcd"] * (protocol == "etcd")
    with Servers(kind, program or args.binary, args.dir, within, options) as servers, contextlib.ExitStack() as loads:
        # The variable of ZooKeeper's addresses also has those of etcd.
        addresses = servers.env[PROTOCOLS[protocol] if kind == "roost" else "ROOST_ZK"].split(",")
        endpoints = ",".join(f"{'https' if uses_tls else 'http'}://{address}" for address in addresses)
        words = [*args.beside, args.binary, "--json", "--endpoints", endpoints, "bench", "reconnect", "--step"]
        words += ["--protocol", protocol, "--timeout-ms", str(args.session_ms)]
        words += ["--limit", f"{args.seconds}s"]
        # Servers that have just started are slower, above all those in Java. Without a line on stdin, the clients leave.
        first = [*words, "--clients", str(FIRST_CLIENTS), "--patience", f"{args.seconds}s"]
        subprocess.run(first, env=servers.env, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=True)
        if warm_ups:
            warm_up(servers, [*words, "--clients", str(clients), "--patience", f"{args.seconds}s"], warm_ups, args)
        # etcd clients have separate timeouts for connecting and for calls, and --patience would replace both.
        if protocol != "etcd" or args.ratio:
            words += ["--patience", f"{args.patience_ms}ms"]
        # Each process may open only so many connections.
        count = -(-clients // (resource.getrlimit(resource.RLIMIT_NOFILE)[1] - OTHER_FILES))
        began = servers.cpu_s()
        processes = [
            loads.enter_context(
                subprocess.Popen(
                    [*words, "--clients", str(clients // count + (number < clients % count))],
                    env=servers.env,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                )
            )
            for number in range(count)
        ]
        for half in HALVES:
            if half == "back":
                time.sleep(REST_S)
                began = servers.cpu_s()
                for process in processes:
                    process.stdin.write(b"\n")
                    process.stdin.flush()
            reports = [json.loads(process.stdout.readline() or "null") for process in processes]
            if None in reports:
                raise SystemExit("storm: the clients have failed")
            took_s = max(report["elapsed_ms"] for report in reports) / 1000
            came = sum(report["ops"] for report in reports)
            figures |= {half: came, f"{half}_s": took_s, f"{half}_per_s": came / max(took_s, 0.1)}
            figures[f"{half}_cpu_s"] = servers.cpu_s() - began
            for report in reports:
                expired = report["errors"].pop("expired", 0)
                figures["expired"] += expired
                figures["refused"] += sum(report["errors"].values())
    return figures


def show(kind, f):
    """Prints a row. Where not all clients came, it says how many did."""
    cells = [kind, f"{f['clients']:,}"]
    for half in HALVES:
        missing = "" if f[half] >= f["clients"] else f" (only {f[half]:,})"
        cost_us = f[f"{half}_cpu_s"] * 1e6 / max(f[half], 1)
        cells += [f"{f[half + '_s']:.1f}{missing}", f"{f[half + '_per_s']:,.0f}", f"{cost_us:,.0f}"]
    print("|", " | ".join([*cells, f"{f['expired']:,}"]), "|", flush=True)


def show_head():
    print("| | clients | all have a session after (s) | per s | CPU µs each | all are back after (s) | per s | CPU µs each | expired sessions |")
    print("|---" * 9 + "|")


def draw(curves, path, cpus):
    """Draws registrations per second over the number of clients."""
    width, height, left, top, right, bottom = 760, 400, 70, 50, 170, 55
    most_clients = max(f["clients"] for curve in curves.values() for f in curve)
    most = max(f["came_per_s"] for curve in curves.values() for f in curve) * 1.1

    def at(clients, rate):
        x = left + (width - left - right) * clients / most_clients
        return round(x, 1), round(height - bottom - (height - top - bottom) * rate / most, 1)

    def text(x, y, words, anchor="middle", colour="#334155"):
        return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{colour}">{words}</text>'

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="13">',
        f'<rect width="{width}" height="{height}" fill="white"/>',
        text(left, 24, "Clients that get a session per second, when all come at once", "start", "#0f172a"),
        text((left + width - right) / 2, height - 14, f"clients that come at once (three servers share processor {cpus})"),
    ]
    step = 10 ** (len(str(int(most))) - 1)
    for rate in range(0, int(most) + 1, step if most / step > 3 else max(1, step // 2)):
        (x, y), (end, _) = at(0, rate), at(most_clients, rate)
        parts.append(f'<line x1="{x}" y1="{y}" x2="{end}" y2="{y}" stroke="#e2e8f0"/>')
        parts.append(text(x - 8, y + 4, f"{rate:,}", "end"))
    for clients in sorted({f["clients"] for curve in curves.values() for f in curve}):
        parts.append(text(at(clients, 0)[0], height - bottom + 20, f"{clients:,}"))
    # The names are in a list of their own, because curves can end at the same point.
    for row, (kind, curve) in enumerate(curves.items()):
        points = [at(f["clients"], f["came_per_s"]) for f in curve]
        line = " ".join(f"{x},{y}" for x, y in points)
        colour = COLOURS[kind.split()[0]]
        pattern = "2 3" if kind.endswith("TLS") else "6 4"
        dashes = f' stroke-dasharray="{pattern}"' if " " in kind else ""
        parts.append(f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2.5"{dashes}/>')
        parts.extend(f'<circle cx="{x}" cy="{y}" r="3.5" fill="{colour}"/>' for x, y in points)
        x, y = width - right + 12, top + 20 * row
        parts.append(f'<line x1="{x}" y1="{y}" x2="{x + 22}" y2="{y}" stroke="{colour}" stroke-width="2.5"{dashes}/>')
        parts.append(text(x + 28, y + 4, kind, "start", colour))
    pathlib.Path(path).write_text("\n".join([*parts, "</svg>"]) + "\n")


def compare_ratio(args, name):
    """Returns whether enough of the useful work is left at four times the capacity."""
    protocol, _, tls = name.partition("+")

    def measure(clients):
        figures = storm("roost", clients, args, protocol, bool(tls), is_secure=True)
        show(name, figures)
        return figures

    probe = measure(args.probe)
    capacity = max(CAPACITY_MIN, int(probe["came_per_s"] * args.patience_ms / 1000))
    one, four = measure(capacity), measure(4 * capacity)
    ratios = [four[half] / max(one[half], 1) for half in ("came_per_s", "back_per_s")]
    expired = one["expired"] + four["expired"]
    print(f"\n{name}: useful work at four times the capacity: {ratios[0]:.2f} of registrations, {ratios[1]:.2f} of returns; {expired} sessions expired\n")
    return min(ratios) >= args.least and expired == 0


def compare_versions(args):
    """Returns whether a client costs about as much as with the former version. The least of several storms is what others disturbed least."""
    costs = {}
    for _ in range(ATTEMPTS):
        for program in (args.former, args.binary):
            figures = storm("roost", int(args.clients.split(",")[0]), args, "curator", program=program)
            show(program, figures)
            for half in HALVES:
                costs.setdefault((program, half), []).append(figures[f"{half}_cpu_s"] / max(figures[half], 1))
    ratios = [min(costs[args.binary, half]) / min(costs[args.former, half]) for half in HALVES]
    print(f"\nCPU time compared with {args.former}: {ratios[0]:.2f} for a registration, {ratios[1]:.2f} for a return\n")
    return max(ratios) <= args.more


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default="target/dist/roost", help="roost")
    parser.add_argument("--cpus", default="0", help="processors of the servers, as for taskset")
    parser.add_argument("--share", type=float, help="the servers get this part of a processor together")
    parser.add_argument("--clients", default="3000,10000,20000,30000,45000", help="numbers of clients, joined by commas")
    parser.add_argument("--session-ms", type=int, default=10_000, help="timeout of the sessions")
    parser.add_argument("--seconds", type=int, default=60, help="longest time for each half of a storm")
    parser.add_argument("--zookeeper", action="store_true", help="measure Apache ZooKeeper, too")
    parser.add_argument("--etcd", action="store_true", help="measure etcd, too: leases instead of sessions")
    parser.add_argument("--secure", action="store_true", help="measure roost and ZooKeeper with TLS and logins, too")
    parser.add_argument("--svg", help="file for the curves")
    parser.add_argument("--json", help="file for all figures")
    parser.add_argument("--dir", help="where the servers' files go")
    parser.add_argument("--ratio", action="store_true", help="only compare one and four times the capacity")
    parser.add_argument("--protocol", default=",".join(f"{name},{name}+tls" for name in PROTOCOLS if name not in ("curator", "etcd")), help="with --ratio: the protocols, joined by commas")
    parser.add_argument("--probe", type=int, default=1_000, help="with --ratio: clients that find the capacity")
    parser.add_argument("--least", type=float, default=0.6, help="with --ratio: the part of the useful work that has to be left")
    parser.add_argument("--former", help="compare with this program of the last release")
    parser.add_argument("--more", type=float, default=1.1, help="with --former: how much more a client may cost")
    args = parser.parse_args()
    args.patience_ms = args.session_ms // SERVERS
    with share_of_processor(args.share) as args.within:
        others = os.sched_getaffinity(0) - processors(args.cpus)
        args.beside = ["taskset", "--cpu-list", ",".join(map(str, others))] if others else []
        if args.ratio:
            if args.share and not args.within:
                print("storm: not measured")
                return
            args.session_ms, args.patience_ms = 40_000, 2_000
            show_head()
            failed = [name for name in args.protocol.split(",") if not any(compare_ratio(args, name) for _ in range(ATTEMPTS))]
            sys.exit(1 if failed else 0)
        if args.former:
            show_head()
            sys.exit(0 if compare_versions(args) else 1)
        curves = {}
        for is_secure in (False, True) if args.secure else (False,):
            show_head()
            kinds = {"roost": ("roost", "zookeeper")}
            if args.zookeeper:
                kinds["zookeeper"] = ("zookeeper", "zookeeper")
            if args.etcd and not is_secure:
                kinds |= {"roost as etcd": ("roost", "etcd"), "etcd": ("etcd", "etcd")}
            names = {f"{name} with TLS" if is_secure else name: kind for name, kind in kinds.items()}
            curves |= {name: [] for name in names}
            for clients in map(int, args.clients.split(",")):
                if is_secure and clients > SECURE_CLIENTS_MAX * max(len(others), 1):
                    continue
                for name, (kind, protocol) in names.items():
                    # What a system cannot do for some clients it cannot do for more.
                    if curves[name] and curves[name][-1]["came"] < curves[name][-1]["clients"] / 2:
                        continue
                    curves[name].append(storm(kind, clients, args, protocol, is_secure, is_secure))
                    show(name, curves[name][-1])
            print()
    if args.json:
        pathlib.Path(args.json).write_text(json.dumps(curves, indent=2) + "\n")
    if args.svg:
        draw(curves, args.svg, args.cpus)


if __name__ == "__main__":
    main()
