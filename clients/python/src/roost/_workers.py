"""Processes of this machine that hold one registration together, such as the workers of a web server."""

from __future__ import annotations

import contextlib
import hashlib
import os
import secrets
import stat
import tempfile
from typing import IO, Iterator, Optional

from ._stream import log

try:
    import fcntl
except ImportError:  # On Windows, each process holds its own registration.
    fcntl = None  # type: ignore[assignment]

# A container with a read-only file system usually still has this folder.
SHARED_MEMORY = "/dev/shm"


class Holders:
    """The processes with the same address. They share a secret key, by which the registry knows that they are one provider.

    Each has a shared lock on a file. Who can lock it alone is the only one. The system releases the locks of a killed
    process."""

    def __init__(self, name: str) -> None:
        self._name = hashlib.sha256(name.encode()).hexdigest()[:32]
        self._file: Optional[IO[str]] = None
        self._parent = ""
        self._was_last = True

    def join(self) -> str:
        """Returns the key of the present holders, or a new one."""
        self.leave()
        self._was_last = True
        if fcntl is None:
            return secrets.token_hex(16)

        problems = []
        for parent in None, SHARED_MEMORY:
            try:
                self._parent = parent or tempfile.gettempdir()
                return self._join()
            except OSError as error:
                problems.append(str(error))

        remedy = "If this server has several workers, set TMPDIR to a writable folder"
        log.warning("cannot share the registration with other processes (%s). %s", "; ".join(problems), remedy)
        return secrets.token_hex(16)

    def _join(self) -> str:
        with self._gate() as path:
            file = open(path, "a+", encoding="utf-8", opener=_private)
            if _lock(file, fcntl.LOCK_EX):
                file.truncate(0)
                file.write(secrets.token_hex(16))
                file.flush()
            _lock(file, fcntl.LOCK_SH)
            file.seek(0)
            self._file = file
            return file.read()

    def leave(self) -> bool:
        """Returns whether this process was the last holder."""
        file, self._file = self._file, None
        if file is not None:
            with contextlib.ExitStack() as stack:
                stack.enter_context(file)
                path = None
                with contextlib.suppress(OSError):
                    path = stack.enter_context(self._gate())
                self._was_last = _lock(file, fcntl.LOCK_EX)
                if self._was_last and path is not None:
                    with contextlib.suppress(OSError):  # Something may have cleaned up.
                        os.unlink(path)
        return self._was_last

    def forget(self) -> None:
        """Leaves the lock to the parent, after a fork."""
        if self._file is not None:
            self._file.close()
            self._file = None

    @contextlib.contextmanager
    def _gate(self) -> Iterator[str]:
        """Lets one process after the other join or leave."""
        directory = os.path.join(self._parent, f"roost-{os.getuid()}")
        with contextlib.suppress(FileExistsError):
            os.mkdir(directory, 0o700)
        found = os.lstat(directory)
        if found.st_uid != os.getuid() or not stat.S_ISDIR(found.st_mode) or found.st_mode & 0o077:
            raise PermissionError(f"{directory} is not private")
        with open(os.path.join(directory, "gate"), "a", opener=_private) as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            yield os.path.join(directory, self._name)


def _lock(file: IO[str], kind: int) -> bool:
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
