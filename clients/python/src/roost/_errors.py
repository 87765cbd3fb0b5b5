"""The errors that applications are likely to handle. Any other rejection is a plain `RoostError`."""

from __future__ import annotations


class RoostError(Exception):
    """The registry refused a request."""

    # The index of the operation that made a multi fail.
    multi_index: int | None = None

    def __init__(
        self, code: str, message: str, status: int = 0, is_temporary: bool = False, retry_after_ms: float = 0
    ) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.status = status
        self.is_temporary = is_temporary
        self.retry_after_ms = retry_after_ms

    def __reduce__(self) -> tuple[object, ...]:
        # A process pool pickles its workers' errors. By default, that would call the constructor with only the text.
        return type(self).__new__, (type(self), *self.args), self.__dict__


class NoNode(RoostError):
    """The znode, or the parent of a new one, does not exist."""


class NodeExists(RoostError):
    """The znode already exists."""


class BadVersion(RoostError):
    """The znode does not have the expected version."""


class NotEmpty(RoostError):
    """The znode has children."""


class SessionExpired(RoostError):
    """The session has ended, or this process can no longer be sure that it has not."""


class Unavailable(RoostError):
    """No node gave a definite response in time. A write may have been applied, or may still be."""


class KeyForgotten(RoostError):
    """The cluster may have evicted the result of an earlier copy of this write. The library handles this itself."""

    # The state in which the key had no result, and for how long before it all results are still stored.
    zxid = 0
    remembered_ms = 0


class LockLost(Exception):
    """This process can no longer be sure that it holds the lock."""

    # Whether the write that raised this error may have been applied while the lock was still held.
    outcome_unknown = False


ERROR_TYPES: dict[str, type[RoostError]] = {
    "no_node": NoNode,
    "node_exists": NodeExists,
    "bad_version": BadVersion,
    "not_empty": NotEmpty,
    "session_expired": SessionExpired,
    "key_forgotten": KeyForgotten,
}


def error_status(error: BaseException) -> int:
    return error.status if isinstance(error, RoostError) else 0


def error_code(error: BaseException) -> str:
    return error.code if isinstance(error, RoostError) else ""


def is_refusal(error: BaseException) -> bool:
    """Returns whether the same node would give the same error again."""
    return isinstance(error, RoostError) and not error.is_temporary
