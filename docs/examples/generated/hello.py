"""Writes and reads a key with a client that openapi-python-client has generated."""

import os
from io import BytesIO

from tetrarch_api import AuthenticatedClient
from tetrarch_api.api.keys import get_key, put_key
from tetrarch_api.types import File

client = AuthenticatedClient(os.environ["TETRARCH_URL"], token=os.environ["TETRARCH_TOKEN"])
put_key.sync("default", "greeting", client=client, body=File(BytesIO(b"hello")))
value = get_key.sync("default", "greeting", client=client)
print(value.payload.read().decode() if isinstance(value, File) else value)
