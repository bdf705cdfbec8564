"""Certificates for TLS tests."""

import datetime as dt
import ipaddress
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID


class Pair(NamedTuple):
    """A private key and its certificate in PEM format."""

    key: bytes
    certificate: bytes


def self_signed(
    subject: str, *hosts: str, valid: tuple[dt.datetime, dt.datetime] | None = None
) -> Pair:
    """Create a self-signed certificate for the hosts. By default, it is valid from yesterday until
    tomorrow.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, subject)])
    now = dt.datetime.now(dt.UTC)
    start, end = valid or (now - dt.timedelta(days=1), now + dt.timedelta(days=1))
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(
            x509.SubjectAlternativeName([_general_name(host) for host in hosts]), critical=False
        )
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    key_format, encryption = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return Pair(
        key.private_bytes(serialization.Encoding.PEM, key_format, encryption),
        certificate.public_bytes(serialization.Encoding.PEM),
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
