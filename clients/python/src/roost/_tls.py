"""The certificates that a client trusts and presents."""

from __future__ import annotations

import functools
import os
import re
import socket
import ssl
import threading

from ._errors import RoostError
from ._settings import Settings

# A node cannot see the request of a queued TLS connection. If the handshake offers this protocol, which no server ever
# selects, the node serves the connection before those of new clients.
URGENT_PROTOCOL = "roost-session"

# The protocols are a setting of the context, and a second context could not resume the sessions of the first.
_protocols_lock = threading.RLock()


def context(settings: Settings) -> ssl.SSLContext:
    """Returns the context for a new connection. The files are read again if they have been replaced."""
    versions = []
    for option in "ca", "cert", "key":
        path = getattr(settings, option)
        try:
            versions.append(os.stat(path).st_mtime if path else 0)
        except OSError as error:
            code = "bad_authority" if option == "ca" else "bad_credentials"
            raise RoostError(code, f"cannot read {settings.name(option)}: {error}") from None

    # Loading is expensive, so clients with other endpoints or passwords share the result.
    files = Settings((), None, None, settings.ca, settings.cert, settings.key, settings.is_from_environment)
    # gevent and eventlet replace the class, and a context from before that no longer works.
    return _load(files, (*versions, ssl.SSLContext))


@functools.lru_cache(maxsize=4)
def _load(settings: Settings, _versions: tuple[object, ...]) -> ssl.SSLContext:
    loaded = _trust(settings)
    if settings.cert:
        try:
            # Without a password, OpenSSL would ask on the terminal for that of an encrypted key.
            loaded.load_cert_chain(settings.cert, settings.key, password="")
        except OSError as error:
            options = f"{settings.name('cert')} and {settings.name('key')}"
            raise RoostError("bad_credentials", f"{options}: expected a certificate and its key: {error}") from None
    return loaded


def _trust(settings: Settings) -> ssl.SSLContext:
    if settings.ca is None:
        return ssl.create_default_context()

    try:
        with open(settings.ca, encoding="ascii", errors="ignore") as file:
            # People join files that lack a final newline. An empty text would stand for the system's authorities.
            return ssl.create_default_context(cadata="\n" + file.read().replace("-----BEGIN", "\n-----BEGIN"))
    except (OSError, ValueError) as error:
        raise RoostError("bad_authority", f"{settings.name('ca')}: {settings.ca} has no certificate: {error}") from None


def wrap(
    loaded: ssl.SSLContext, plain: socket.socket, host: str, session: ssl.SSLSession | None, is_urgent: bool
) -> ssl.SSLSocket:
    """Prepares a connection for its handshake."""
    with _protocols_lock:
        loaded.set_alpn_protocols(["http/1.1", URGENT_PROTOCOL] if is_urgent else ["http/1.1"])
        return loaded.wrap_socket(plain, server_hostname=host, session=session, do_handshake_on_connect=False)


def explain(error: ssl.SSLError, endpoint: str, settings: Settings) -> Exception:
    """Returns an error that names the wrong setting, or `error` itself if another attempt may succeed."""
    if isinstance(error, ssl.SSLCertVerificationError):
        problem = f"the certificate of {endpoint} is not trusted ({error.verify_message})"
        return RoostError("bad_certificate", f"{problem}: set {settings.name('ca')} to its authority's file")

    reason = getattr(error, "reason", None) or ""
    if reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return RoostError("bad_endpoint", f"{endpoint} does not use TLS: write http:// in {settings.name('endpoints')}")
    if re.search("ALERT.*(CERTIFICATE|UNKNOWN_CA|DECRYPT_ERROR)", reason):
        remedy = f"check {settings.name('cert')} and {settings.name('key')}"
        return RoostError("bad_certificate", f"{endpoint} requires a valid client certificate ({reason}): {remedy}")
    return error


def _reset_in_child() -> None:
    global _protocols_lock
    _protocols_lock = threading.RLock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_in_child)
