"""The certificates that a client trusts and presents."""

from __future__ import annotations

import functools
import os
import re
import socket
import ssl
import threading

from . import _files
from ._errors import RoostError
from ._settings import Settings

# A node cannot see the request of a queued TLS connection. If the handshake offers this protocol, which no server ever
# selects, the node serves the connection before those of new clients.
URGENT_PROTOCOL = "roost-session"

# The protocols are a setting of the context, and a second context could not resume the sessions of the first.
_protocols_lock = threading.RLock()


def context(settings: Settings) -> ssl.SSLContext:
    """Returns the context for a new connection. The files are read again if they have been replaced."""
    options = [option for option in ("ca", "cert", "key") if getattr(settings, option)]
    versions = [_files.access(settings, option, os.path.getmtime) for option in options]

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
            raise RoostError("bad_credentials", _identity_problem(settings, error)) from None
    return loaded


def _identity_problem(settings: Settings, error: OSError) -> str:
    """Returns why the client's certificate and key do not load. For most causes, OpenSSL says only "PEM lib"."""
    options = "cert", "key" if settings.key else "cert"
    cert, key = (_files.read(settings, option) for option in options)
    cert_name, key_name = (_files.describe(settings, option) for option in options)

    if "CERTIFICATE-----" not in cert:
        if "PRIVATE KEY-----" in cert and "CERTIFICATE-----" in key:
            return f"{cert_name} and {key_name} are swapped"
        return f"{cert_name} has no certificate in PEM format"
    if not key.strip():
        return f"{key_name} is empty"
    if "PRIVATE KEY-----" not in key:
        return f"{key_name} has no key in PEM format" + ("" if settings.key else f": set {settings.name('key')}")
    if re.search("BEGIN ENCRYPTED|4,ENCRYPTED", key):
        return f"the key in {key_name} is encrypted: decrypt it with `openssl pkey`"
    if "MISMATCH" in str(error):
        return f"the key in {key_name} does not belong to the certificate in {cert_name}"
    return f"{cert_name} and {key_name}: expected a certificate and its key: {error}"


def _trust(settings: Settings) -> ssl.SSLContext:
    if settings.ca is None:
        return ssl.create_default_context()

    # People join files that lack a final newline. An empty text would stand for the system's authorities.
    text = "\n" + _files.read(settings, "ca").replace("-----BEGIN", "\n-----BEGIN")
    try:
        return ssl.create_default_context(cadata=text)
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
