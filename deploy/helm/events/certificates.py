"""Certificates for the variant with TLS."""

import ssl
from pathlib import Path

from .support import run


class Authority:
    """A certificate authority with its files in a new directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir()
        self.create("ca", f"/CN={directory.name}", "-addext", "keyUsage=keyCertSign")

    def create(self, name: str, subject: str, *options: str) -> None:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
        run("openssl", "req", "-x509", *key, "-subj", subject, "-out", f"{name}.crt", *options, cwd=self.directory)

    def issue(self, name: str, subject: str, hosts: list[str]) -> dict[str, str]:
        """Returns a new certificate as the contents of a Secret."""
        options = ["-CA", "ca.crt", "-CAkey", "ca.key"]
        options += ["-addext", "basicConstraints=CA:FALSE"]
        options += ["-addext", "extendedKeyUsage=serverAuth,clientAuth"]
        options += ["-addext", "subjectAltName=" + ",".join(f"DNS:{host}" for host in hosts)]
        self.create(name, subject, *options)
        files = {"tls.crt": f"{name}.crt", "tls.key": f"{name}.key", "ca.crt": "ca.crt"}
        return {key: (self.directory / file).read_text() for key, file in files.items()}

    def client_context(self) -> ssl.SSLContext:
        # The JSON gateway refuses client certificates that have a common name.
        self.issue("client", "/O=client", ["client"])
        context = ssl.create_default_context(cafile=self.directory / "ca.crt")
        context.load_cert_chain(self.directory / "client.crt", self.directory / "client.key")
        return context
