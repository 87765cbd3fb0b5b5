#!/usr/bin/env python3
"""Runs the published comparison of registries under faults, on an otherwise idle machine.

    scripts/bench/faults.py                          # all parts
    scripts/bench/faults.py registry coordination    # only these
    scripts/bench/faults.py --trial                  # one short run of each target, to check the installation

The parts are registry, coordination, eureka-defaults and eureka-tuned. To resume, run the same command again. It keeps
the finished runs, repeats those with late timers, and refuses to continue with other binaries.

The results go to the folder benchmarks in the output directory. They omit every row with fewer than three good runs.
The exit status is 1 if a run is left out or a guarantee was violated, and 2 if the comparison could not run.
"""

import argparse
import pathlib
import signal
import subprocess
import sys

from fault_comparison import eureka_table, results
from fault_comparison.parts import PARTS, Part
from fault_comparison.programs import TARGET, Programs, SetupError


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--roost", type=pathlib.Path, default=TARGET / "dist/roost", help="default: target/dist/roost")
    suite = "release/roost-jepsen"
    parser.add_argument("--suite", type=pathlib.Path, default=TARGET / suite, help=f"default: target/{suite}")
    parser.add_argument("--out", type=pathlib.Path, default=TARGET / "faults", help="default: target/faults")
    parser.add_argument("--seeds", type=int, default=results.RUNS_MIN, help="default: %(default)s")
    parser.add_argument("--jobs", type=int, help="how many runs overlap (default: what suits the part on two cores)")
    parser.add_argument("--trial", action="store_true", help="check the installation, and publish nothing")

    args = parser.parse_args()
    for name in args.parts:
        if name not in PARTS:
            parser.error(f"unknown part {name!r}: expected {', '.join(PARTS)}")
    if args.seeds < results.RUNS_MIN:
        parser.error(f"--seeds: a published row needs at least {results.RUNS_MIN}")
    return args


def measure(part: Part, programs: Programs, args: argparse.Namespace) -> bool:
    """Makes the part's missing runs. Returns whether all of them finished, and all guarantees held."""
    targets = programs.prepare(part.targets)
    options = part.trial_options() if args.trial else part.options(args.seeds)
    options += ["--target", ",".join(targets), "--jobs", str(args.jobs or part.jobs)]
    options += ["--roost", str(programs.roost), "--out", str(programs.out / part.name)]

    with subprocess.Popen([programs.suite, "compare", "--publish", *options]) as suite:
        try:
            status = suite.wait()
        finally:
            # On SIGTERM, the suite stops its servers and removes their files.
            suite.terminate()

    if status not in (0, 1):
        raise SetupError(f"the part {part.name} did not finish")
    return status == 0


def publish(part: Part, programs: Programs) -> bool:
    """Saves the rows of a finished part that have enough good runs. Returns whether all of them do."""
    batch = results.Batch.read(programs.out / part.name / "results.jsonl")
    published, omissions = results.select(batch, part.scenarios)

    # The suite's own command line has paths that exist only on this machine.
    published.header["command"] = f"scripts/bench/faults.py {part.name}"
    remarks = [f"The SHA-256 hash of the roost binary began with {programs.roost_hash[:12]}.", *omissions]
    published.header["machine"] = " ".join([published.header["machine"], *remarks])
    published.write(programs.out / part.name / "published.jsonl")

    for sentence in omissions:
        print(f"{part.name}: {sentence}")
    return not omissions


def write_files(programs: Programs) -> None:
    """Combines the parts that have finished so far, in the layout of the repository's benchmarks folder."""
    folder = programs.out / "benchmarks"
    (folder / "eureka").mkdir(parents=True, exist_ok=True)

    files: dict[pathlib.Path, str] = {}
    tables = []
    for part in PARTS.values():
        source = programs.out / part.name / "published.jsonl"
        if source.exists():
            files[folder / part.file] = files.get(folder / part.file, "") + source.read_text()
            if part.table_title:
                tables.append(eureka_table.render(part.table_title, results.Batch.read(source)))

    for path, text in files.items():
        path.write_text(text)
        subprocess.run([programs.suite, "render", path], check=True)

    if tables:
        (folder / "eureka/tables.md").write_text("\n".join(tables))
        print(f"tables: {folder / 'eureka/tables.md'}")


def main() -> int:
    args = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    out = args.out.resolve() / "trial" if args.trial else args.out.resolve()
    programs = Programs(out, args.roost, args.suite)
    parts = [PARTS[name] for name in args.parts or PARTS]

    # A missing program must not stop the comparison after an hour.
    for part in parts:
        programs.prepare(part.targets)

    is_success = True
    for part in parts:
        is_success &= measure(part, programs, args)
        if not args.trial:
            is_success &= publish(part, programs)
            write_files(programs)

    return 0 if is_success else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (SetupError, subprocess.CalledProcessError, OSError) as error:
        print(f"faults: {error}", file=sys.stderr)
    except KeyboardInterrupt:
        print("faults: interrupted; run the same command to resume", file=sys.stderr)
    sys.exit(2)
