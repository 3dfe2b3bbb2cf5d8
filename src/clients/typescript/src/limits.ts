// The limits and default times of the client.

const KIB = 1024;
const MIB = 1024 * KIB;

// Calls.
export const TIMEOUT_DEFAULT_MS = 5_000;
/** Nodes keep an idempotency record for 15 minutes. A later retry would be a new write. */
export const CALL_MAX_MS = 600_000;
export const TRY_MIN_MS = 1_000;
/** A retry needs this much time, or a tenth of the timeout. With less it would turn a refusal into `unknown`. */
export const RETRY_MIN_MS = 500;
export const BACKOFF_MIN_MS = 10;
export const BACKOFF_MAX_MS = 500;
export const RETRY_BUDGET = 100;
export const SUCCESSES_PER_RETRY = 10;
/** The lines of a batch have no Retry-After. */
export const OVERLOAD_PAUSE_MS = 1_000;
export const ROLLBACK_STEP_MIN_MS = 60_000;
/** The longest delay of `setTimeout`. */
export const TIMER_MAX_MS = 2 ** 31 - 1;

// Connections.
/** How long a try waits for a connection. The setup goes on, for a later try. */
export const CONNECT_MS = 1_000;
export const CONNECT_TLS_MS = 3_000;
/** The time for a name lookup, TCP and TLS together. */
export const SETUP_MAX_MS = 30_000;
/** The time for TCP alone, which keeps the process running even if no request waits. It allows for two lost packets. */
export const TCP_MAX_MS = 4_000;
/** Setups at one address for which no request waits any more. */
export const SETUPS_MAX = 64;
export const KEEP_ALIVE_MS = 30_000;
/** Short requests at one address. With many more, a busy process spends their tries on opening connections. */
export const IN_FLIGHT_MAX = 64;

// Addresses and routes.
export const ADDRESS_SKIP_MS = 500;
export const ADDRESS_RECHECK_MS = 30_000;
export const BACKGROUND_REQUEST_MS = 3_000;
export const MEMBERS_FIRST_MS = 1_000;
export const MEMBERS_EVERY_MS = 5_000;
export const MEMBER_RETRY_MS = 2_000;
export const ROUTES_REFRESH_MS = 1_000;
export const ROUTES_FAILED_MS = 5_000;
export const ROUTES_REFUSED_MS = 30_000;
/** How long a voter is skipped after a call to its home has failed there. */
export const VOTER_SKIP_MS = 30_000;
export const CACHE_ENTRIES_MAX = 1_024;

// Sizes.
export const HEADER_BYTES_MAX = 128 * KIB;
export const PROBLEM_BYTES_MAX = 64 * KIB;
/** With this much of a response unread, the client stops receiving it. */
export const UNREAD_BYTES_MAX = 64 * KIB;
export const LINE_BYTES_MAX = 32 * MIB;
export const BODY_BYTES_MAX = 64 * MIB;
export const PATH_NAME_BYTES_MAX = 6 * KIB;
/** A value whose JSON string is longer is sent in base64, so that it fits a line of a batch. */
export const VALUE_TEXT_BYTES_MAX = 1_400_000;
export const BATCH_OPS_MAX = 1_024;
export const BATCH_BYTES_MAX = 4 * MIB;
/** How many of the numbers that `json()` has rounded are remembered. */
export const ROUNDED_NUMBERS_MAX = 16_384;
export const PAGE_SIZE_DEFAULT = 1_000;
export const SESSION_NAMESPACES_MAX = 8;
export const SESSION_BYTES_MAX = 24 * KIB;

// Failures in the background.
/** The longest pause after a failure that is not transient, such as a proxy's 404 or an expired token. */
export const REFUSAL_BACKOFF_MAX_MS = 5_000;
export const WARNING_EVERY_MS = 60_000;

// Watches and mirrors.
export const WATCH_SILENCE_MS = 15_000;
/** The same after another request to the node got no response. Nodes send a bookmark each second. */
export const WATCH_SUSPECT_MS = 2_000;
/** Data that a read gets sooner may be old, and does not show that the node is alive. */
export const WATCH_BUFFERED_MS = 100;
export const MIRROR_BYTES_DEFAULT = 256 * MIB;
/** What a mirror counts for an entry besides its key and values. */
export const MIRROR_ENTRY_BYTES = 256;

// Leases and locks.
/** Nodes refuse a shorter TTL. */
export const TTL_MIN_MS = 1_000;
export const LEASE_TTL_DEFAULT_MS = 10_000;
/** How often a lease reads the clock, since timers stop while the machine is suspended. */
export const LEASE_CHECK_MS = 250;
export const RENEWAL_TRY_MIN_MS = 250;
export const LOCK_REQUEST_WAIT_MS = 45_000;
export const LOCK_CHECK_EVERY_MS = 3_000;
export const ELECTION_PAUSE_MIN_MS = 500;
export const ELECTION_PAUSE_MAX_MS = 30_000;
/** How long closing an election waits for its `lead`, which may itself be waiting for the close. */
export const LEAD_END_MS = 10_000;
/** The time after which a node may end a step of a count or a deletion. */
export const STEP_MS = 2_000;
/** The longest file with a token, a certificate or a key. */
export const FILE_BYTES_MAX = 1024 * 1024;
