// The errors of calls. Each says whether its request took effect.

/** Whether a request took effect. It is `not_applied` only if that is certain. */
export type Outcome = "not_applied" | "unknown" | "applied";

/** What an error is made of. */
export interface ErrorFields {
  code: string;
  outcome: Outcome;
  detail: string;
  status?: number | null;
  idempotencyKey?: string | null;
  problem?: Readonly<Record<string, unknown>> | null;
  cause?: unknown;
  /** @internal */
  isProxySuccess?: boolean;
}

/** A call failed. Wrong arguments are a `TypeError` or a `RangeError` instead. */
export class TetrarchError extends Error {
  /** The code of the node, such as `precondition_failed`, or of the client, such as `unreachable`. */
  readonly code: string;
  /** Whether the request took effect. */
  readonly outcome: Outcome;
  /** What happened. */
  readonly detail: string;
  /** The HTTP status, if there was a response. */
  readonly status: number | null;
  /** Identifies the request in the node's log. */
  readonly requestId: string | null;
  /** The key with which the same write can be retried. */
  readonly idempotencyKey: string | null;
  /** The node's error document, with fields such as `holder`, `restart` and `earliest`. */
  readonly problem: Readonly<Record<string, unknown>> | null;
  /** @internal Whether the response had the status of a success, but none of a node's headers. */
  readonly isProxySuccess: boolean;

  constructor(fields: ErrorFields) {
    const { code, outcome, detail, cause, problem } = fields;
    super(`${detail} (${code}, outcome ${outcome})`, cause === undefined ? {} : { cause });
    this.name = new.target.name;
    this.code = code;
    this.outcome = outcome;
    this.detail = detail;
    this.status = fields.status ?? null;
    this.requestId = typeof problem?.request_id === "string" ? problem.request_id : null;
    this.idempotencyKey = fields.idempotencyKey ?? null;
    this.problem = problem ?? null;
    this.isProxySuccess = fields.isProxySuccess ?? false;
  }
}

/** The write may have taken effect, or may still do so. The code is that of the cause. */
export class UnknownOutcomeError extends TetrarchError {}
/** The write took effect, but its result or its acknowledgement is missing. Do not send it as a new write. */
export class AppliedError extends TetrarchError {}
/** The credentials are missing or invalid, or lack a permission. */
export class AuthError extends TetrarchError {}
/** A condition did not hold, or a patch does not fit the value. */
export class ConflictError extends TetrarchError {}
/** Another client holds the lock. */
export class LockHeldError extends TetrarchError {}
/** The lease or lock has ended, or may have. */
export class LeaseLostError extends TetrarchError {}
/** The history does not reach back that far. */
export class HistoryGoneError extends TetrarchError {}
/** The key has several values. Read `siblings`, or call `resolve`. */
export class SiblingsError extends TetrarchError {}
/** No node served the request in time. It had no effect. */
export class UnavailableError extends TetrarchError {}
/** The request is the caller's mistake, such as a key that is too long. No retry mends it. */
export class InvalidRequestError extends TetrarchError {}

// A minifier renames classes, but not the properties of an object.
for (const [value, errorClass] of Object.entries({
  TetrarchError,
  UnknownOutcomeError,
  AppliedError,
  AuthError,
  ConflictError,
  LockHeldError,
  LeaseLostError,
  HistoryGoneError,
  SiblingsError,
  UnavailableError,
  InvalidRequestError,
})) {
  Object.defineProperty(errorClass, "name", { value });
}

const CLASS_OF_CODE = new Map([
  ["precondition_failed", ConflictError],
  ["patch_conflict", ConflictError],
  ["lock_held", LockHeldError],
  ["lease_not_found", LeaseLostError],
  ["lock_not_held", LeaseLostError],
  ["lease_lost", LeaseLostError],
  ["siblings", SiblingsError],
  ["not_loaded", UnavailableError],
]);

const INVALID_STATUSES = [400, 405, 406, 413, 414, 415, 422, 428, 431];
/** These depend on the state or the setup of the cluster, and not on the arguments of a call. */
const NOT_INVALID_CODES = ["invalid_cursor", "refused", "tls_required"];

/** The refusals that a group stores with the idempotency key. After any other, an earlier try may have got further. */
const STORED_REFUSALS = new Set([
  "key_not_found",
  "lease_exists",
  "lease_keys_exceeded",
  "lease_not_found",
  "leases_exceeded",
  "lock_held",
  "lock_not_held",
  "lock_queue_full",
  "namespace_exists",
  "patch_conflict",
  "patch_invalid",
  "precondition_failed",
  "refused",
  "result_not_kept",
  "result_too_large",
]);

/** Creates the error of the first class that matches, so that only `not_applied` looks like a refusal. */
export function createError(fields: ErrorFields): TetrarchError {
  if (fields.outcome === "unknown") return new UnknownOutcomeError(fields);
  if (fields.outcome === "applied") return new AppliedError(fields);
  if (fields.status === 401 || fields.status === 403) return new AuthError(fields);
  if (fields.status === 410) return new HistoryGoneError(fields);
  const ErrorClass = CLASS_OF_CODE.get(fields.code) ?? (isTransient(fields) ? UnavailableError : null);
  return new (ErrorClass ?? (isInvalid(fields) ? InvalidRequestError : TetrarchError))(fields);
}

function isInvalid({ code, outcome, status, problem }: ErrorFields): boolean {
  if (outcome !== "not_applied" || NOT_INVALID_CODES.includes(code)) return false;
  // The summary of a batch has no status of its own.
  if (problem?.end === true) return code === "invalid" || code === "too_large";
  // Unless it is about a size, a proxy's refusal means that the endpoint is wrong.
  return (problem ? INVALID_STATUSES : [413, 414, 431]).includes(status ?? 0);
}

/** Reports trouble in the background, where no call can throw it. */
export function warn(message: string, cause?: unknown): void {
  process.emitWarning(message, { type: "TetrarchWarning", detail: cause instanceof Error ? cause.stack : undefined });
}

/** Creates an error of the client itself about something that had no effect. */
export function notApplied(code: string, detail: string): TetrarchError {
  return createError({ code, detail, outcome: "not_applied" });
}

/** Copies an error with other fields. Its class follows them. */
export function amend(error: TetrarchError, fields: Partial<ErrorFields>): TetrarchError {
  return createError({ ...error, cause: error.cause, ...fields });
}

/** Converts an error response. It is a node's if its body has `code` and `outcome`. Otherwise only a 4xx is certain. */
export function errorOfResponse(status: number, problem: Record<string, unknown> | null): TetrarchError {
  if (typeof problem?.code === "string" && typeof problem.outcome === "string") {
    const outcome = problem.outcome === "applied" || problem.outcome === "not_applied" ? problem.outcome : "unknown";
    const detail = typeof problem.detail === "string" ? problem.detail : "";
    return createError({ code: problem.code, outcome, detail, status, problem });
  }
  const outcome = status >= 400 && status < 500 ? "not_applied" : "unknown";
  const detail = `HTTP ${status} without a known body; check the endpoint and the limits of its proxy`;
  return createError({ code: "bad_response", outcome, detail, status });
}

/** Returns whether no complete response came. */
export function isSilence({ code }: ErrorFields): boolean {
  return code === "unreachable" || code === "no_response";
}

/** Returns whether the same request may succeed later. */
export function isTransient(error: ErrorFields): boolean {
  if (error.outcome === "applied") return false;
  if (error.isProxySuccess) return true;
  const status = error.status ?? 0;
  return isSilence(error) || status === 408 || status === 429 || (status >= 500 && status !== 501 && status !== 507);
}

/** Returns whether an error also gives the outcome of earlier tries with the same idempotency key. */
export function settlesEarlierTries(error: TetrarchError, isReplayed: boolean, path = "", namesGroup = false): boolean {
  if (error.outcome === "applied") return true;
  // The lease of a write is checked first, if it belongs to another group.
  if (error.code === "lease_not_found") return isReplayed || /^\/v1\/(leases|ns\/[^/]+\/lock)/.test(path);
  // Eventual namespaces and the checks before the log name no group.
  if (["patch_conflict", "patch_invalid", "refused"].includes(error.code)) return isReplayed || namesGroup;
  return error.problem !== null && STORED_REFUSALS.has(error.code);
}

/** Returns whether something that was thrown is a certain refusal with one of these codes. */
export function isRefusal(error: unknown, ...codes: string[]): boolean {
  return error instanceof TetrarchError && error.outcome !== "unknown" && codes.includes(error.code);
}

/** Returns the result of a call, or null if it is refused with this code. */
export async function nullIf<T>(code: string, call: Promise<T>): Promise<T | null> {
  try {
    return await call;
  } catch (error) {
    if (isRefusal(error, code)) return null;
    throw error;
  }
}
