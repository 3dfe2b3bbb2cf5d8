"""Endpoints and credentials, from arguments and the command line's environment variables."""

import errno
import ipaddress
import os
import re
import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from stat import S_ISCHR
from typing import Any, TypeAlias

from yarl import URL

from . import _limits as limits

File: TypeAlias = str | os.PathLike[str]

_TOO_LARGE = f"it is no file of at most {limits.FILE_BYTES_MAX} bytes"


def variable(name: str) -> str | None:
    return os.environ.get(f"TETRARCH_{name}") or None


class Token:
    """The bearer token, if any, and the file that it comes from."""

    def __init__(self, text: str | None, file: File | None) -> None:
        if not text and not file:
            text, file = variable("TOKEN"), variable("TOKEN_FILE")
        self._file = Path(file).absolute() if file else None
        self.text: str | None = None
        if self._file:
            self.text = _read_token(self._file)
        elif text:
            self.text = _clean_token(text)

    @property
    def has_file(self) -> bool:
        return self._file is not None

    def reload(self) -> None:
        """Reads the file again. While that is missing or empty, the old token stays."""
        if self._file:
            with suppress(ValueError):
                self.text = _read_token(self._file)


def _read_token(file: Path) -> str:
    try:
        with file.open("rb") as opened:
            content = opened.read(limits.FILE_BYTES_MAX + 1)
        if len(content) > limits.FILE_BYTES_MAX:
            raise OSError(errno.EFBIG, _TOO_LARGE)
        return _clean_token(content.decode("utf-8", "replace"))
    except OSError as error:
        # The name is left out, since it may be a token in the wrong place.
        raise ValueError(f"cannot read the token file: {error.strerror}") from None


def _clean_token(text: str) -> str:
    token = text.removeprefix("\ufeff").strip()
    if not re.fullmatch("[!-~]+", token):
        raise ValueError("a token has printable ASCII characters without spaces")
    return token


class TlsConnection(ssl.SSLObject):
    """Keeps the first error of a read, which aiohttp loses if a write fails too or if it wants to resend."""

    read_error: ssl.SSLError | None = None
    requests_sent = 0

    def read(self, *args: Any, **kwargs: Any) -> bytes:
        try:
            return super().read(*args, **kwargs)
        except ssl.SSLWantReadError:
            raise
        except ssl.SSLError as error:
            self.read_error = self.read_error or error
            raise


class Tls:
    """The CAs to trust and the client certificate, if any, and the files that they come from."""

    def __init__(self, ca_file: File | None, cert_file: File | None, key_file: File | None) -> None:
        given = ca_file or variable("CA_FILE"), cert_file or variable("CERT_FILE"), key_file or variable("KEY_FILE")
        self._files = ca, cert, key = [Path(file).absolute() if file else None for file in given]
        if bool(cert) != bool(key):
            raise ValueError("give both cert_file and key_file, or neither")
        self.has_files = bool(ca or cert)
        self.cert_file = cert
        self._context: ssl.SSLContext | None = None
        self._front: ssl.SSLContext | None = None
        self._versions: object = None
        try:
            if self.has_files:
                self._load_if_changed(password=None)
        except OSError as error:
            raise ValueError(f"cannot load {', '.join(str(file) for file in given if file)}: {error}") from error

    def __reduce__(self) -> tuple[type["Tls"], tuple[Path | None, ...]]:
        return Tls, tuple(self._files)

    def front(self) -> ssl.SSLContext:
        """Returns a context that trusts nobody itself, and hands each new connection to that of the present files."""
        # gevent replaces the class, and aiohttp would verify nothing if given an instance of the old one.
        if not isinstance(self._front, ssl.SSLContext):
            front = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            setattr(front, "wrap_bio", self._wrap_bio)
            self._front = front
        return self._front

    def _wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """Reads changed files again. While they are unreadable or do not fit together, the old context stays."""
        with suppress(OSError):
            self._load_if_changed(password="")  # Without one, OpenSSL would ask at the terminal.
        assert self._context is not None
        return self._context.wrap_bio(*args, **kwargs)

    def _load_if_changed(self, password: str | None) -> None:
        stats = [file.stat() for file in self._files if file]
        versions = [(stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns) for stat in stats]
        if versions == self._versions:
            return
        # OpenSSL reads the files itself, without a limit.
        for file, stat in zip(filter(None, self._files), stats):
            if stat.st_size > limits.FILE_BYTES_MAX or S_ISCHR(stat.st_mode):
                raise OSError(errno.EFBIG, _TOO_LARGE, str(file))
        ca, cert, key = self._files
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if self.has_files else ssl.create_default_context()
        context.sslobject_class = TlsConnection
        if ca:
            context.load_verify_locations(ca)
        elif cert:
            context.load_default_certs()
        if cert:
            context.load_cert_chain(cert, key, password)
        self._context, self._versions = context, versions


@dataclass(frozen=True)
class Settings:
    """How to reach the cluster. Endpoints are URLs without a final slash."""

    endpoints: tuple[str, ...]
    endpoints_only: bool
    token: Token
    tls: Tls

    @property
    def has_credential_file(self) -> bool:
        """Whether a new file can mend a 401. Nodes ignore the certificate of a request that has a token."""
        return self.token.has_file if self.token.text else self.tls.cert_file is not None

    def url(self, advertised: str) -> str:
        """Returns the URL for an address that a node has named."""
        address = advertised.split("://")[-1]
        if any(endpoint.startswith("https:") for endpoint in self.endpoints):
            return _url(address, True)
        # Endpoints on loopback, such as a tunnel, do not permit plain HTTP on the network.
        needs_tls = bool(self.token.text) and all(map(_is_loopback, self.endpoints)) and not _is_loopback(address)
        return _url(address, needs_tls)


def load_settings(
    endpoints: str | Sequence[str] | None, endpoints_only: bool | None, token: Token, tls: Tls,
) -> Settings:
    if endpoints is None or endpoints == "":
        endpoints = variable("ENDPOINTS") or "127.0.0.1:7101"
    if isinstance(endpoints, str):
        endpoints = endpoints.split(",")
    urls = tuple(dict.fromkeys(_endpoint_url(endpoint.strip(), token, tls) for endpoint in endpoints))
    if not urls:
        raise ValueError("give at least one endpoint")
    if tls.has_files and token.text and any(url.startswith("http:") for url in urls):
        raise ValueError("TLS is configured, but an http:// endpoint would get the token unencrypted")
    if endpoints_only is None:
        endpoints_only = (variable("ENDPOINTS_ONLY") or "0").lower() not in ("0", "f", "false", "n", "no", "off")
    return Settings(urls, endpoints_only, token, tls)


def _endpoint_url(endpoint: str, token: Token, tls: Tls) -> str:
    """Without a scheme, an endpoint uses TLS if there are files for it, or if a token would leave this machine."""
    return _url(endpoint, tls.has_files or (bool(token.text) and not _is_loopback(endpoint)))


@lru_cache(limits.ADDRESSES_MAX)
def _is_loopback(endpoint: str) -> bool:
    host = URL(_url(endpoint, False)).host or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


@lru_cache(limits.ADDRESSES_MAX)  # Most responses name a leader.
def _url(endpoint: str, secure: bool) -> str:
    has_scheme = "://" in endpoint
    # Neither this error nor one of the parser may show the endpoint, which can have a password.
    with suppress(ValueError):
        url = URL(endpoint if has_scheme else f"{'https' if secure else 'http'}://{endpoint}")
        is_complete = url.scheme in ("http", "https") and url.host and (has_scheme or url.explicit_port)
        if is_complete and not re.search(r"[@?#\s]", endpoint):
            return str(url).rstrip("/")
    raise ValueError("an endpoint is HOST:PORT, or an http:// or https:// URL without a user or a query")
