"""Certificates of a run: one per process, signed by a key that is never stored."""

import datetime
from collections.abc import Sequence
from urllib.parse import quote

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

CA, CERTIFICATE, KEY = "ca.pem", "cert.pem", "key.pem"
CLOCK_SKEW = datetime.timedelta(days=1)
"""The largest error of a host's clock; certificates are valid for this much longer at both ends."""


def issue(run_id: str, names: Sequence[str], lifetime_seconds: float) -> dict[str, dict[str, bytes]]:
    """Make the certificates of a run.

    The authority's key never leaves this function, so nobody can add a process to the run later.

    Args:
        run_id: of the run; stands in every certificate.
        names: of the processes.
        lifetime_seconds: from now on; a host whose clock is wrong may give or take a day.

    Returns:
        For each name the contents of ca.pem, cert.pem and key.pem (PEM, EC P-256). The key is to
        be written with mode 0600.
    """
    now = datetime.datetime.now(datetime.UTC)
    valid = (now - CLOCK_SKEW, now + datetime.timedelta(seconds=lifetime_seconds) + CLOCK_SKEW)
    authority_key = ec.generate_private_key(ec.SECP256R1())
    authority_name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "kuiper run")])
    authority = (
        _builder(authority_name, authority_name, authority_key, authority_key, valid)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(certificates=True), critical=True)
        .sign(authority_key, hashes.SHA256())
    )
    ca_pem = authority.public_bytes(serialization.Encoding.PEM)
    both_ends = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    issued = {}
    for name in names:
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "kuiper process")])
        names_it = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri(run_id, name))])
        certificate = (
            _builder(subject, authority_name, key, authority_key, valid)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(certificates=False), critical=True)
            .add_extension(both_ends, critical=False)
            .add_extension(names_it, critical=True)
            .sign(authority_key, hashes.SHA256())
        )
        issued[name] = {
            CA: ca_pem,
            CERTIFICATE: certificate.public_bytes(serialization.Encoding.PEM),
            KEY: key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            ),
        }
    return issued


def uri(run_id: str, name: str) -> str:
    """Return the name of a process as its certificate has it; of all processes of a run, the prefix for name ''."""
    return f"kuiper:{quote(run_id, safe='')}/{quote(name, safe='')}"


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    issuer_key: ec.EllipticCurvePrivateKey,
    valid: tuple[datetime.datetime, datetime.datetime],
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(valid[0])
        .not_valid_after(valid[1])
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
    )


def _key_usage(certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not certificates,
        key_cert_sign=certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
