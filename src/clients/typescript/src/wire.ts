// The JSON of responses, with the fields that the client reads.

/** Returns a field that every valid response has. */
export function required<T>(field: T | null | undefined): T {
  if (field === null || field === undefined) throw new TypeError("a field is missing");
  return field;
}

export interface Keyed {
  key?: string;
  key64?: string;
}

export interface Content {
  value?: string;
  value64?: string;
  content_type?: string;
  receipt?: string;
}

export interface Row extends Keyed, Content {
  etag?: string;
  revision?: number;
  version?: number;
  lease?: string;
  context?: string;
  siblings?: Content[];
}

export interface Event extends Row {
  type: string;
  cursor: string;
  group?: number;
  index?: number;
  seq?: number;
  initial?: boolean;
  previous?: Row;
  stale?: boolean;
  age_ms?: number;
}

export interface BatchResult extends Row {
  replayed?: boolean;
}

export interface Txn {
  succeeded: boolean;
  results: (Keyed & { etag?: string; row?: Row })[];
}

export interface History {
  versions: { id: number; type: "put" | "delete" | "expire"; time?: string; row?: Row }[];
}

export interface RollbackStep {
  start: string;
  next?: string;
  atomic?: boolean;
  undo_at: string;
  changes: (Keyed & {
    action: "create" | "update" | "delete";
    status: "planned" | "done" | "conflict" | "expired" | "overwritten";
  })[];
}

export interface Lease {
  id: string;
  ttl_ms: number;
  expires_in_ms: number | null;
}

export interface Namespace {
  id: number;
  mode: string;
  layout?: string;
  /** Only for a home: the group that has all its keys and leases. */
  group?: number;
}

export interface Cluster {
  cluster: string | null;
  answered_by: number;
  nodes: { id: number; address: string }[];
  groups: { id: number; leader: number | null; voters: number[]; learners: number[]; slots: [number, number][] }[];
  placement?: { nodes: { id: number; zone: string }[] } | null;
}
