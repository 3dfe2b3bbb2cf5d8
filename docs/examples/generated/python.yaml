# Settings for openapi-python-client, which leaves out requests whose media type it does not know.
project_name_override: tetrarch-api
content_type_overrides:
  application/x-ndjson: application/octet-stream
  application/vnd.tetrarch.changes: application/octet-stream
  application/vnd.tetrarch.copy: application/octet-stream
  application/vnd.tetrarch.rows: application/octet-stream
  application/openmetrics-text: text/plain
