"""What the blocking and the asyncio client have in common: their settings and views."""

from collections.abc import Sequence
from dataclasses import replace
from typing import TypeVar

from ._connection import Connection, View
from ._encoding import Duration, header_text, positive_seconds
from ._session import Session
from ._settings import File, Settings, Tls, Token, load_settings, variable

C = TypeVar("C", bound="BaseClient")


class BaseClient:
    """A view is a client that shares the connections of another. Closing a view does nothing."""

    def __init__(
        self, endpoints: str | Sequence[str] | None = None, *, namespace: str | None = None, timeout: Duration = 5,
        token: str | None = None, token_file: File | None = None, ca_file: File | None = None,
        cert_file: File | None = None, key_file: File | None = None, endpoints_only: bool | None = None,
    ) -> None:
        """Reads files, but does not connect yet.

        Each argument but `timeout` defaults to its environment variable, such as TETRARCH_ENDPOINTS. An endpoint is
        HOST:PORT or a URL. `timeout` covers a call with all its retries. With `endpoints_only`, no request goes to
        the addresses that nodes advertise.
        """
        tls = Tls(ca_file, cert_file, key_file)
        settings = load_settings(endpoints, endpoints_only, Token(token, token_file), tls)
        if namespace is None:
            namespace = variable("NS") or "default"
        self._attach(View(Connection(settings), namespace, positive_seconds(timeout)))

    def namespace(self: C, name: str) -> C:
        """Returns a view of another namespace."""
        return self._derive(replace(self._view, namespace=name))

    def with_timeout(self: C, timeout: Duration) -> C:
        """Returns a view with another timeout."""
        return self._derive(replace(self._view, timeout=positive_seconds(timeout)))

    def session(self: C, token: str | None = None) -> C:
        """Returns a view whose eventual and `read="session"` reads see all that it has written and read.

        To continue a session, in any process, pass its `session_token`.
        """
        return self._derive(replace(self._view, session=Session(header_text("token", token) if token else None)))

    @property
    def session_token(self) -> str | None:
        """What this session has seen so far; None outside a session and before its first response."""
        return self._view.session.token if self._view.session else None

    def __repr__(self) -> str:
        return f"Client({list(self._view.connection.settings.endpoints)}, namespace={self._view.namespace!r})"

    def __getstate__(self) -> tuple[Settings, str, float, Session | None]:
        """Pickles the settings and the session, so that another process gets a client with its own connections."""
        return self._view.connection.settings, self._view.namespace, self._view.timeout, self._view.session

    def __setstate__(self, state: tuple[Settings, str, float, Session | None]) -> None:
        settings, namespace, timeout, session = state
        self._attach(View(Connection(settings), namespace, timeout, session))

    def __copy__(self: C) -> C:
        shallow = object.__new__(type(self))
        vars(shallow).update(vars(self))
        return shallow

    def _attach(self, view: View) -> None:
        self._view = view
        self._owns_connection = True

    def _derive(self: C, view: View) -> C:
        derived = self.__copy__()
        derived._view = view
        derived._owns_connection = False
        return derived
