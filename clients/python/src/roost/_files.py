"""Reads the files that settings name. People also put the secret itself in such a setting, so errors omit most values."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from typing import TypeVar

from ._errors import RoostError
from ._settings import Settings

PATH_PATTERN = re.compile(r"^(\.{0,2}|~)/|\.(age|auth|conf|crt|json|key|login|pem|token|txt|ya?ml)$")
# Logins, PEM and Base64 contain these.
SECRET_PATTERN = re.compile(r"[:\n+=]|-----")

T = TypeVar("T")


def _is_file_name(value: str) -> bool:
    resembles_path = bool(PATH_PATTERN.search(value)) or os.path.isdir(os.path.dirname(value))
    return os.path.exists(value) or (resembles_path and not SECRET_PATTERN.search(os.path.splitdrive(value)[1]))


def describe(settings: Settings, option: str) -> str:
    """Returns the name of a setting, and its value unless that may be a secret."""
    value = os.fsdecode(getattr(settings, option))
    return f"{settings.name(option)} ({value})" if _is_file_name(value) else settings.name(option)


def access(settings: Settings, option: str, action: Callable[[str], T]) -> T:
    """Calls `action` with the path in a setting."""
    path = getattr(settings, option)
    try:
        return action(path)
    except OSError as error:
        reason = error.strerror
    except ValueError as error:
        reason = "it is not UTF-8" if isinstance(error, UnicodeError) else "invalid file name"

    # The original error contains the value, so it must not become this one's context.
    hint = "" if _is_file_name(os.fsdecode(path)) else ". Expected the name of a file, not its contents"
    code = "bad_authority" if option == "ca" else "bad_credentials"
    raise RoostError(code, f"cannot read {describe(settings, option)}: {reason}{hint}")


def read(settings: Settings, option: str, encoding: str = "ascii", errors: str = "ignore") -> str:
    """Returns the text of a setting's file. The defaults suit PEM, which can have comments in any encoding."""

    def read_text(path: str) -> str:
        with open(path, encoding=encoding, errors=errors) as file:
            return file.read()

    return access(settings, option, read_text)
