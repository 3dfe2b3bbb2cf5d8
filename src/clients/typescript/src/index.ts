// The public names of the package.

/// <reference lib="esnext.disposable" preserve="true" />

export { Client, connect } from "./client.js";
export {
  AppliedError,
  AuthError,
  ConflictError,
  HistoryGoneError,
  InvalidRequestError,
  LeaseLostError,
  LockHeldError,
  SiblingsError,
  TetrarchError,
  UnavailableError,
  UnknownOutcomeError,
} from "./errors.js";
export { check, op } from "./ops.js";

export type { CallOptions } from "./abort.js";
export type { BatchResult } from "./batch-request.js";
export type { Election, ElectionOptions, Lead } from "./election.js";
export type { Amount, Key, Value } from "./encoding.js";
export type { Content, Entry, Sibling } from "./entry.js";
export type { ErrorFields, Outcome } from "./errors.js";
export type { StaleOptions, WatchEvent } from "./feed.js";
export type { Past, Rollback, RollbackChange, RollbackOptions, Version } from "./history.js";
export type { Lease, LeaseOptions } from "./lease.js";
export type { Holder, Lock, LockOptions } from "./lock.js";
export type { Mirror, MirrorOptions, Snapshot } from "./mirror.js";
export type { Comparison, Condition, Op, Patch, PatchOpOptions, TtlOptions, ValueOptions } from "./ops.js";
export type { GetOptions } from "./reads.js";
export type { CountOptions, ScanOptions } from "./scans.js";
export type { ConnectOptions } from "./settings.js";
export type { OpResult, Transaction, TransactOptions, TxnOptions, TxnResult } from "./txn.js";
export type { Watch, WatchOptions } from "./watch.js";
export type {
  DeleteOptions,
  Merge,
  Patched,
  PatchOptions,
  PutOptions,
  SetOptions,
  SetTtlOptions,
  WriteOptions,
  Written,
} from "./writes.js";
