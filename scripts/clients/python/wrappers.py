"""Compares `roost lock` and `roost run` with `flock`, by the table of signals in docs/guides/LOCKS.md."""

import contextlib
import gzip
import os
import pathlib
import shlex
import signal
import subprocess
import sys
import tempfile
import unittest
import uuid

from suite import PATIENCE_S, main, wait_for

ROOST = ["lock", "run"]
ALL = ["flock", *ROOST]

# What a command prints once it has started. A warning of `roost run` has the same word in the middle of a line.
READY = "ready\n"

# Prints the name of each signal. SIGPWR serves as a marker: roost forwards it after the others.
REPORTER = [sys.executable, "-uc", """
import os, signal
signals = [signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGPWR]
signal.pthread_sigmask(signal.SIG_BLOCK, signals)
os.write(1, b"ready\\n")
while True:
    os.write(1, f"{signal.Signals(signal.sigwait(signals)).name}\\n".encode())
"""]
# Leaves all signals as it has inherited them, and exits with status 7 after a line of input.
READER = ["sh", "-c", "echo ready; read line; echo got $line; exit 7"]


class Job:
    """A command line in a session of its own. Its input is a terminal or a pipe."""

    def __init__(self, directory: pathlib.Path, line: list[str], has_terminal: bool) -> None:
        self.log = directory / uuid.uuid4().hex
        keyboard, stdin = os.openpty() if has_terminal else reversed(os.pipe())
        self.keyboard = os.fdopen(keyboard, "wb", buffering=0)

        # The suite itself may run in the background, with some signals ignored.
        prefix = ["env", "--default-signal", "setsid", *(["--ctty"] if has_terminal else [])]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(prefix + line, stdin=stdin, stdout=log, stderr=log, cwd=directory)
        os.close(stdin)

    def output(self) -> str:
        return self.log.read_text()

    def expect(self, text: str, count: int = 1) -> None:
        wait_for(lambda: self.output().count(text) >= count, f"{text!r} from {self.process.args}")

    def wait(self) -> int:
        return self.process.wait(PATIENCE_S)

    def members(self, *filters: str) -> list[int]:
        pgrep = ["pgrep", "--session", str(self.process.pid), *filters]
        return [int(pid) for pid in subprocess.run(pgrep, capture_output=True, check=False).stdout.split()]

    def wait_for_witness(self) -> None:
        wait_for(lambda: self.members("--exact", "cat"), "roost watches its process group")

    def flush_signals(self) -> None:
        """Waits until roost has dealt with all earlier signals."""
        count = self.output().count("SIGPWR")
        self.process.send_signal(signal.SIGPWR)
        self.expect("SIGPWR", count + 1)

    def signal_each(self, number: int) -> None:
        """Signals the processes one by one, as systemd does."""
        for pid in self.members():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def close(self) -> None:
        self.signal_each(signal.SIGKILL)
        self.process.wait()
        self.keyboard.close()


def wrapper(kind: str, *options: str) -> list[str]:
    name = uuid.uuid4().hex
    return {
        "flock": ["flock", name],
        "lock": ["roost", "lock", f"/locks/{name}", *options, "--"],
        "run": ["roost", "run", "--service", name, "--addr", "127.0.0.1:9", "--drain-grace", "10ms", "--"],
    }[kind]


def script(line: list[str]) -> list[str]:
    return ["bash", "-c", f"{shlex.join(line)}; echo continued with $?"]


class JobTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def spawn(self, line: list[str], has_terminal: bool = False) -> Job:
        job = Job(self.directory, line, has_terminal)
        self.addCleanup(job.close)
        return job

    def start(self, kind: str, line: list[str], has_terminal: bool = False) -> Job:
        job = self.spawn(line, has_terminal)
        job.expect(READY)
        if kind in ROOST:
            job.wait_for_witness()
        return job


class Signals(JobTest):
    def assert_arrives_once(self, kind: str, job: Job, name: str) -> None:
        job.expect(name)
        if kind in ROOST:
            job.flush_signals()
        self.assertEqual(job.output().count(name), 1, f"{kind}: {job.output()}")

    def test_the_exit_status_is_that_of_the_command(self) -> None:
        for kind in ALL:
            for command, status in ("exit 7", 7), ("exit 130", 130), ("kill $$", 143), ("kill -INT $$", 130):
                self.assertEqual(self.spawn([*wrapper(kind), "sh", "-c", command]).wait(), status, kind)

    def test_the_exit_status_is_kept_if_the_parent_ignores_sigchld(self) -> None:
        for kind in ALL:
            job = self.spawn(["env", "--ignore-signal=CHLD", *wrapper(kind), "sh", "-c", "exit 7"])
            self.assertEqual(job.wait(), 7, f"{kind}: {job.output()}")

    def test_a_command_that_cannot_start_fails(self) -> None:
        for kind, status in zip(ALL, [69, 127, 127]):
            self.assertEqual(self.spawn([*wrapper(kind), "/no/such/program"]).wait(), status, kind)

    def test_a_signal_to_the_group_or_to_each_process_arrives_once(self) -> None:
        for kind in ALL:
            job = self.start(kind, wrapper(kind) + REPORTER)
            for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
                os.killpg(job.process.pid, number)
                self.assert_arrives_once(kind, job, number.name)

            job.signal_each(signal.SIGUSR1)
            self.assert_arrives_once(kind, job, "SIGUSR1")

    def test_a_signal_to_the_group_reaches_a_command_that_has_left_it(self) -> None:
        for kind in ROOST:
            job = self.start(kind, [*wrapper(kind), *REPORTER[:2], "import os; os.setpgrp()" + REPORTER[2]])
            os.killpg(job.process.pid, signal.SIGTERM)
            self.assert_arrives_once(kind, job, "SIGTERM")

    def test_a_signal_to_roost_alone_is_forwarded_also_on_a_terminal(self) -> None:
        for kind in ROOST:
            job = self.start(kind, wrapper(kind) + REPORTER, has_terminal=True)
            for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
                job.process.send_signal(number)
                self.assert_arrives_once(kind, job, number.name)

    def test_a_signal_to_the_wrapper_alone_kills_only_flock(self) -> None:
        for kind, status in zip(ALL, [-signal.SIGINT, 130, 130]):
            job = self.start(kind, wrapper(kind) + READER)
            job.process.send_signal(signal.SIGINT)
            self.assertEqual(job.wait(), status, kind)

    def test_signals_are_forwarded_on_a_system_without_a_witness(self) -> None:
        for kind in ROOST:
            without_cat = ["sh", "-c", 'roost=$(command -v "$0"); PATH=/nowhere exec "$roost" "$@"']
            job = self.spawn(without_cat + wrapper(kind) + REPORTER, has_terminal=True)
            job.expect(READY)
            job.keyboard.write(b"\x03")
            self.assert_arrives_once(kind, job, "SIGINT")

    def test_a_key_or_a_hangup_of_the_terminal_arrives_once(self) -> None:
        for kind in ALL:
            for key, name in (b"\x03", "SIGINT"), (b"\x1c", "SIGQUIT"), (None, "SIGHUP"):
                job = self.start(kind, wrapper(kind) + REPORTER, has_terminal=True)
                if key:
                    job.keyboard.write(key)
                else:
                    job.keyboard.close()
                self.assert_arrives_once(kind, job, name)

    def test_ctrl_c_ends_the_calling_script(self) -> None:
        for kind in ALL:
            job = self.start(kind, script(wrapper(kind) + READER), has_terminal=True)
            job.keyboard.write(b"\x03")
            self.assertEqual(job.wait(), -signal.SIGINT, f"{kind}: {job.output()}")

    def test_a_stopped_job_continues_and_reads_its_terminal(self) -> None:
        for kind in ALL:
            # Bash looks for its terminal on standard error.
            line = f"{shlex.join(wrapper(kind) + READER)}; echo paused; fg"
            job = self.start(kind, ["sh", "-c", 'exec bash --norc -ic "$0" 2>&0', line], has_terminal=True)
            job.keyboard.write(b"\x1a")
            job.expect("paused")
            job.keyboard.write(b"input\n")
            job.expect("got input")
            self.assertEqual(job.wait(), 7, kind)

    def test_a_job_under_nohup_survives_a_logout(self) -> None:
        for kind in ALL:
            job = self.start(kind, ["nohup", *wrapper(kind), *READER])
            os.killpg(job.process.pid, signal.SIGHUP)
            job.keyboard.write(b"\n")
            self.assertEqual(job.wait(), 7, kind)

    def test_a_command_under_nohup_can_still_be_reloaded(self) -> None:
        for kind in ROOST:
            job = self.start(kind, ["nohup", *wrapper(kind), *REPORTER])
            job.flush_signals()
            job.process.send_signal(signal.SIGHUP)
            self.assert_arrives_once(kind, job, "SIGHUP")


class Locks(JobTest):
    def test_a_wait_ends_with_ctrl_c_but_not_with_a_logout_under_nohup(self) -> None:
        lock = wrapper("lock")
        holder = self.start("lock", lock + READER)

        interrupted = self.spawn(script([*lock, "true"]), has_terminal=True)
        interrupted.wait_for_witness()
        interrupted.keyboard.write(b"\x03")
        self.assertEqual(interrupted.wait(), -signal.SIGINT)

        patient = self.spawn(["nohup", *lock, "true"])
        patient.wait_for_witness()
        os.killpg(patient.process.pid, signal.SIGHUP)
        holder.keyboard.write(b"\n")
        self.assertEqual(patient.wait(), 0)

    def test_the_next_holder_finds_the_complete_output_of_a_filter(self) -> None:
        for kind in "flock", "lock":
            lock = wrapper(kind)
            writer = self.spawn([*lock, "bash", "-c", "echo ready; seq 100000 > >(sort | gzip >rows)"])
            writer.expect(READY)
            self.assertEqual(self.spawn([*lock, "cp", "rows", kind]).wait(), 0)

            self.assertEqual(len(gzip.decompress((self.directory / kind).read_bytes()).split()), 100_000, kind)
            self.assertEqual((writer.wait(), writer.output()), (0, "ready\n"))

    def test_a_daemon_is_stopped_and_named(self) -> None:
        job = self.spawn([*wrapper("lock"), "sh", "-c", "sleep 600 &"])
        self.assertEqual((job.wait(), job.members()), (0, []))
        self.assertRegex(job.output(), r"left running: sleep \(\d+\)\.")

    def test_a_job_whose_children_are_cut_short_fails(self) -> None:
        job = self.start("lock", [*wrapper("lock"), "sh", "-c", "sleep 600 & echo ready; read line"])
        job.keyboard.write(b"\n")
        wait_for(lambda: not job.members("--exact", "cat"), "the guard has seen the command exit")
        job.process.terminate()
        self.assertEqual((job.wait(), job.members()), (143, []))

    def test_children_get_no_time_to_finish_after_the_command_was_told_to_stop(self) -> None:
        # The child finishes by itself in the time that it would get after an ordinary exit.
        child = "(while kill -0 $$; do sleep 0.05; done; sleep 9; echo finished) 2>/dev/null"
        for number, status in (signal.SIGTERM, 143), (signal.SIGTERM, 0), (signal.SIGINT, 130):
            command = f"trap 'exit {status}' TERM INT; {child} & echo ready; wait"
            job = self.start("lock", [*wrapper("lock"), "bash", "-c", command])
            job.process.send_signal(number)
            self.assertEqual((job.wait(), job.members()), (status, []))
            self.assertNotIn("finished", job.output())

    def test_a_filter_finishes_after_a_clean_shutdown(self) -> None:
        child = "(while kill -0 $$; do sleep 0.05; done; sleep 0.5; echo finished) 2>/dev/null"
        job = self.start("lock", [*wrapper("lock"), "bash", "-c", f"trap 'exit 0' TERM; {child} & echo ready; wait"])
        job.process.terminate()
        self.assertEqual((job.wait(), job.members()), (0, []))
        self.assertIn("finished", job.output())

    def test_a_shortened_ttl_is_reported(self) -> None:
        job = self.spawn([*wrapper("lock", "--ttl", "1h"), "true"])
        self.assertEqual(job.wait(), 0)
        self.assertIn("instead of 3600s", job.output())

    @unittest.skipUnless(os.geteuid() == 0, "needs root, to mount /proc")
    def test_a_lock_works_if_proc_shows_only_processes(self) -> None:
        lock = wrapper("lock")
        hide = ["unshare", "--mount", "sh", "-c", 'mount -t proc -o subset=pid proc /proc && exec "$@"', "-"]
        job = self.spawn(hide + lock + lock[:-1])
        self.assertEqual(job.wait(), 0, job.output())
        self.assertIn(os.uname().nodename, job.output())


if __name__ == "__main__":
    main()
