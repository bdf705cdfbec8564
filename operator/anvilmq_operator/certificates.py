"""Issues and renews the certificates of a Broker's gRPC port, and of the link between its replicas.

Each has its own CA, which stays the same across renewals. Clients therefore need no update, and
replicas with the old and new certificates trust each other while the kubelet updates their files.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

FILES: Final = ("ca.crt", "ca.key", "tls.crt", "tls.key")
REPLICA_HOSTS: Final = ("anvilmq-replica",)
"""The name that a replica expects in the leader's certificate."""
_LIFETIME: Final = timedelta(days=365)
_CA_LIFETIME: Final = 100 * _LIFETIME
_RENEW_BEFORE: Final = timedelta(days=120)
_CLOCK_SKEW: Final = timedelta(days=1)


class _Pair(NamedTuple):
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


def ensure(files: Mapping[str, str], hosts: Sequence[str], now_ms: int) -> dict[str, str]:
    """Return the PEM files by name, replacing any that are missing, damaged or due for renewal."""
    now = datetime.fromtimestamp(now_ms / 1_000, UTC)
    ca = _load(files, "ca", None, now) or _issue(None, (), now)
    server = _load(files, "tls", ca, now)
    # A Secret that was restored into another namespace has the names of the original.
    if server is None or _hosts_of(server.certificate) != list(hosts):
        server = _issue(ca, hosts, now)
    return _dump("ca", ca) | _dump("tls", server)


def _hosts_of(certificate: x509.Certificate) -> list[str]:
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    return names.value.get_values_for_type(x509.DNSName)


def _load(files: Mapping[str, str], stem: str, issuer: _Pair | None, now: datetime) -> _Pair | None:
    try:
        certificate = x509.load_pem_x509_certificate(files.get(f"{stem}.crt", "").encode())
        key = serialization.load_pem_private_key(
            files.get(f"{stem}.key", "").encode(), password=None
        )
        certificate.verify_directly_issued_by(issuer.certificate if issuer else certificate)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return None
    if (
        not isinstance(key, ec.EllipticCurvePrivateKey)
        or key.public_key() != certificate.public_key()
    ):
        return None
    return (
        _Pair(certificate, key) if now < certificate.not_valid_after_utc - _RENEW_BEFORE else None
    )


def _issue(issuer: _Pair | None, hosts: Sequence[str], now: datetime) -> _Pair:
    """Issue a certificate for the hosts, or a self-signed CA if there is no issuer."""
    key = ec.generate_private_key(ec.SECP256R1())
    signer = issuer.key if issuer else key
    subject = x509.Name(
        [x509.NameAttribute(NameOID.COMMON_NAME, hosts[0] if issuer else "AnvilMQ CA")]
    )
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=issuer is None,
        crl_sign=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + (_LIFETIME if issuer else _CA_LIFETIME))
        .add_extension(x509.BasicConstraints(ca=issuer is None, path_length=None), critical=True)
        # Python verifies strictly, which requires the key usage and both key identifiers.
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    if issuer:
        purposes = x509.ExtendedKeyUsage(
            [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        )
        builder = builder.add_extension(purposes, critical=False)
        builder = builder.add_extension(
            x509.SubjectAlternativeName([x509.DNSName(host) for host in hosts]), critical=False
        )
    return _Pair(builder.sign(signer, hashes.SHA256()), key)


def _dump(stem: str, pair: _Pair) -> dict[str, str]:
    pem = serialization.Encoding.PEM
    key = pair.key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return {f"{stem}.crt": pair.certificate.public_bytes(pem).decode(), f"{stem}.key": key.decode()}
