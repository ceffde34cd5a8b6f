"""TLS 1.3 between the processes of a run.

Only processes that hold a certificate of the run's own authority can connect, both ends show theirs, and the
name of a sender is read from its certificate, never from its messages.
"""

import ssl
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from kuiper.errors import HostError, ProtocolError
from kuiper.identity.certificates import CA, CERTIFICATE, KEY, uri


def server_context(folder: Path) -> ssl.SSLContext:
    """Make the TLS 1.3 context of the end that listens; `folder` holds ca.pem, cert.pem and key.pem.

    Raises:
        HostError: a file is missing or does not belong to the others.
    """
    context = _context(ssl.PROTOCOL_TLS_SERVER, folder)
    context.num_tickets = 0  # no session is resumed, and a stream that is only read must not be written to
    return context


def client_context(folder: Path) -> ssl.SSLContext:
    """Make the TLS 1.3 context of the end that dials; otherwise as `server_context`."""
    return _context(ssl.PROTOCOL_TLS_CLIENT, folder)


def identity(connection: ssl.SSLSocket, run_id: str) -> str:
    """Return the name of the process at the other end, from its certificate.

    Raises:
        ProtocolError: the certificate is not one that was made for this run.
    """
    certificate = connection.getpeercert() or {}
    prefix = uri(run_id, "")
    names: Any = certificate.get("subjectAltName", ())  # pairs of strings; typeshed allows for more
    uris = [value for kind, value in names if kind == "URI"]
    if len(uris) != 1 or not uris[0].startswith(prefix):
        raise ProtocolError(f"a certificate names {uris}, expected one name that begins with {prefix}")
    return unquote(uris[0].removeprefix(prefix))


def _context(protocol: int, folder: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # processes are known by their certificate's name, hosts by nothing
    context.verify_mode = ssl.CERT_REQUIRED
    try:
        context.load_verify_locations(Path(folder) / CA)
        context.load_cert_chain(Path(folder) / CERTIFICATE, Path(folder) / KEY)
    except OSError as error:
        raise HostError(
            f"the certificates in {folder} cannot be used: {error}", "submit again; each run makes its own"
        ) from error
    return context
