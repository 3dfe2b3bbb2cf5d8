"""Every bound of the client. Times are in seconds unless the name has a unit."""

KIB = 1024
MIB = 1024 * KIB

# Calls
CALL_MAX = 600.0  # Nodes keep idempotency records for 15 minutes.
TRY_SHARE_MIN = 1.0
LAST_TRY_MIN = 0.5
BACKOFF_FIRST = 0.01
BACKOFF_MAX = 0.5
RETRY_BUDGET = 100
SUCCESSES_PER_RETRY = 10
OVERLOAD_PAUSE = 1.0  # The lines of a batch have no Retry-After.
ROLLBACK_STEP_MIN = 60.0
REQUESTS_PER_ADDRESS_MAX = 256
STEP_MS = 2000  # After this time a node may end a step of a count or a deletion.
FILE_BYTES_MAX = MIB  # Of a token, a certificate or a key.

# Connections
CONNECT = 1.0  # How long a try waits for a setup: the name lookup, TCP and TLS.
TLS_CONNECT = 3.0
SETUP_MAX = 30.0  # How long the setup goes on, for later tries.
LOOKUP_KEPT = 10
KEEP_ALIVE = 30.0
DISCONNECT_MAX = 1.0

# Addresses and routes
ADDRESS_REST = 0.5
ADDRESS_CHECK = 3.0
ADDRESS_RECHECK = 30.0
ADDRESS_RECHECK_URGENT = 2.0
ADDRESSES_MAX = 1024
MEMBERS_FIRST = 1.0
MEMBERS_EVERY = 5.0
ROUTES_PAUSE = 1.0
ROUTES_PAUSE_FAILED = 5.0
ROUTES_PAUSE_REFUSED = 30.0
VOTER_REST = 30.0  # After a call to its home has failed there.
NAMESPACES_MAX = 1024

# Sizes
HEADER_BYTES_MAX = 128 * KIB
PROBLEM_BYTES_MAX = 64 * KIB
LINE_BYTES_MAX = 32 * MIB
BODY_BYTES_MAX = 64 * MIB
SINGLE_WRITE_BYTES_MAX = MIB  # aiohttp wants larger bodies as files.
PATH_NAME_BYTES_MAX = 6 * KIB
VALUE_TEXT_BYTES_MAX = 1_400_000
NUMBER_DIGITS_MAX = 38
IDEMPOTENCY_KEY_CHARS_MAX = 255
SCAN_PAGE_ITEMS_MAX = 1000
BATCH_OPS_MAX = 1024
BATCH_BYTES_MAX = 4 * MIB
BATCH_RESPONSE_LINES_MAX = 4 * BATCH_OPS_MAX
SESSION_SPACES_MAX = 8
SESSION_CHARS_MAX = 24 * KIB

# Watches, leases, locks and elections
REFUSAL_BACKOFF_MAX = 5.0  # After an error that is not transient, which may need an operator.
WARNING_EVERY = 60.0
TTL_MIN_MS = 1000  # Nodes refuse a shorter TTL.
WATCH_SILENCE_MAX = 15.0
WATCH_DOUBTED_SILENCE_MAX = 2.0  # After a call has found its address silent. Nodes send a bookmark each second.
MIRROR_BYTES_DEFAULT = 256 * MIB
MIRROR_ENTRY_OVERHEAD_BYTES = 256
RENEWAL_TRY_MIN = 0.25
LEASE_SLEEP_MAX = 0.25  # Timers stand still while the machine is suspended.
LOCK_WAIT_MAX = 45.0
LOCK_CHECK_EVERY = 3.0
CAMPAIGN_PAUSE_FIRST = 0.5
CAMPAIGN_PAUSE_MAX = 30.0
LEAD_STOP_MAX = 10.0
