// The calls of the server (`src/api` of the crate). Keys are text, with `\xNN` for bytes that are not printable.
// Sizes are in bytes, durations in seconds, and times in seconds since 1970.

export interface Problem {
  problem: string;
  advice: string;
  /** A shared console has no session for this browser. */
  needsLogin?: boolean;
  /** The cluster or the console does not respond, so the same call can succeed later. */
  isOutage?: boolean;
}

export interface Finding extends Problem {
  severity: "critical" | "warning" | "note";
}

export interface Session {
  mode: "read-only" | "writable" | "snapshot";
  source: string;
  user: string | null;
  hasBackup: boolean;
  allowsAdmin: boolean;
  /** Whether each visitor logs in. */
  isShared: boolean;
}

/** The first key of a range and the first one after it, in hex. */
export type Span = [start: string, end: string | null];

export interface Rights {
  isRoot: boolean;
  listsLeases: boolean;
  read: Span[];
  write: Span[];
}

export interface Status {
  role: string;
  product: string | null;
  version: string;
  term: number;
  revision: number;
  lag: number;
  size: number;
  used: number;
  quota: number | null;
  certificate: { file: string; end: number } | null;
}

export interface Member {
  id: string;
  name: string;
  endpoint: string;
  status: Status | null;
  error: string | null;
}

export type Rate = "reads" | "writes" | "others";
export type Latency = "latency" | "probe" | "sync" | "commit";

export interface Point {
  time: number;
  members: ({ id: string } & Record<Rate, number> & Record<Latency, number | null>)[];
}

export interface Backup {
  state: "unknown" | "unsupported" | "off" | "starting" | "running" | "failing";
  lag: number;
  base: number;
  failures: number;
}

export interface ClusterState {
  kind: "cluster";
  /** Time since the last sample. */
  age: number;
  members: Member[];
  findings: Finding[];
  /** The findings are only renewed while a page shows them. */
  areFindingsStale: boolean;
  backup: Backup;
  points: Point[];
}

export interface SnapshotState {
  kind: "snapshot";
  isIntact: boolean | null;
  revision: number;
  oldestRevision: number;
  keys: number;
  size: number;
  used: number;
  members: { id: string; name: string; peerUrls: string[]; isLearner: boolean }[];
}

export interface Entry {
  key: string;
  /** Number of keys in a folder, or null for a key. */
  count: number | null;
  /** In an earlier state: the number of keys that have this name or prefix now. */
  now?: number;
}

export interface Moment {
  /** 0 for the present. */
  revision: number;
  /** A timeline of the backup. With 0, the backup is only used for a compacted revision. */
  timeline: number;
}

export interface Logged extends Moment {
  key: string;
  time: number | null;
  isDeletion: boolean;
}

export interface RestoreTarget extends Moment {
  key: string;
  isPrefix: boolean;
  /** Replaces the key. */
  namespace?: string;
}

export type RestoreOption = "overwrite" | "delete" | "withoutLeases" | "locks";

export interface Preview {
  plan: number;
  /** The last one has the sums. */
  lines: string[];
  writes: number;
}

export interface Content {
  base64: string;
  json: string | null;
  yaml: string | null;
}

export interface Change {
  revision: number;
  /** 0 for a deletion. */
  version: number;
  size: number;
}

export interface Version extends Change {
  /** A revision at which this version can be read. */
  until: number;
}

export interface Value extends Change {
  created: number;
  lease: string | null;
  kind: string | null;
  note: string | null;
  isSecret: boolean;
  /** Null for a Secret that is not revealed. */
  content: Content | null;
}

export type Measure = "keys" | "bytes" | "historyBytes" | "deletedBytes" | "storedBytes" | "writes";

export interface Usage extends Record<Measure, number> {
  key: string;
  isFolder: boolean;
  /** Only the largest ones. */
  children: Usage[];
}

export interface Lease {
  id: string;
  left: number;
  granted: number;
  count: number;
  keys: string[];
  keysProblem: Problem | null;
}

export interface Permission {
  type: "READ" | "WRITE" | "READWRITE";
  scope: "key" | "prefix" | "from" | "range" | "all";
  key: string;
  end: string;
}

export interface Access {
  isEnabled: boolean;
  isPartial: boolean;
  users: { name: string; roles: string[] }[];
  roles: { name: string; permissions: Permission[] }[];
}

/** A change of access. */
export type Step =
  | { action: "addUser"; user: string; hasPassword: boolean }
  | { action: "deleteUser" | "setPassword"; user: string }
  | { action: "grantRole" | "revokeRole"; user: string; role: string }
  | { action: "addRole" | "deleteRole"; role: string }
  | { action: "grantPrefix"; role: string; prefix: string; access: string }
  | { action: "revokePermission"; role: string; key: string; end: string }
  | { action: "revokeLease"; id: string };

export type Rates = Record<
  "weight" | "requests" | "errors" | "delayed" | "received_bytes" | "sent_bytes" | "keys" | "events",
  number
>;

export interface LoadRow {
  name: string;
  address?: string;
  per_second: Rates;
  counts: { timed: number; latency_sum_us: number; latency_max_us: number };
}

/** As in `etcdctl top -w json`. */
export interface Top {
  notes: string[];
  clients: LoadRow[];
  prefixes: LoadRow[];
  methods: LoadRow[];
  writes: LoadRow[] | null;
}

export interface Quota {
  prefix: string;
  pattern: string;
  used_bytes: number;
  live_bytes: number;
  limit_bytes: number;
}

/** The request and the response of each call. */
export interface Calls {
  login: [{ name: string; password: string }, object];
  logout: [object, object];
  session: [object, Session];
  rights: [object, Rights];
  overview: [object, ClusterState | SnapshotState];
  compare: [object, { revision: number; members: number; findings: Finding[] }];
  keys: [
    Moment & { prefix: string; from?: string },
    { entries: Entry[]; total: number; next: string | null },
  ];
  value: [Moment & { key: string; reveal: boolean }, Value | null];
  revision: [{ key: string }, number];
  history: [
    { key: string; before?: number; search: boolean },
    { versions: Version[]; end: "more" | "searchable" | "compacted" | "complete"; before: number },
  ];
  moment: [{ time: string }, Moment & { time: string }];
  groups: [
    { prefix: string; namespace?: string; fromBackup: boolean },
    {
      groups: { first: Logged; last: number; summary: string; namespace: string | null }[];
      omitted: number;
      extent: string;
    },
  ];
  versions: [{ key: string }, Logged[]];
  preview: [RestoreTarget & Record<RestoreOption, boolean>, Preview & { namespace: string | null }];
  upload: [{ file: string; overwrite: boolean }, Preview];
  transfer: [{ from: string; to: string; isFolder: boolean; isRename: boolean; overwrite: boolean }, Preview];
  write: [{ key: string; revision: number; change: { put: string } | "delete" }, { revision: number }];
  countFolder: [{ prefix: string }, { count: number; revision: number; hasObjects: boolean }];
  deleteFolder: [{ prefix: string; count: number; revision: number }, { revision: number }];
  leases: [{ offset: number }, { leases: Lease[]; total: number; pageSize: number }];
  lease: [{ id: string; offset: number }, { lease: Lease | null; pageSize: number }];
  access: [object, Access];
  describeStep: [Step, { command: string; warning: string | null }];
  executeStep: [Step & { password: string }, object];
  load: [object, Top];
  quotas: [object, Quota[]];
}

export type StreamRequest<N> = N extends "search"
  ? Moment & { text: string; inValues: boolean }
  : N extends "apply"
    ? { plan: number }
    : N extends "export"
      ? Moment & { prefix: string; reveal: boolean }
      : { prefix: string };

/** The messages of each stream. */
export interface Streams {
  changes: { events: (Change & { key: string })[]; total: number; revision: number; hasGap: boolean };
  /** The last message has the outcome. */
  apply: { done: number; written?: number; lines?: string[] };
  export: {
    /** The next part of the file. */
    text: string;
    revision: number;
    total: number;
    keys: number;
    /** `leased` and `secrets` count the keys that are left out. */
    leased: number;
    secrets: number;
    isDone: boolean;
  };
  activity: { tree: Usage; seconds: number };
  space: {
    /** Missing while the database is copied. `read` and `total` then count bytes, otherwise keys. */
    tree?: Usage;
    read?: number;
    total?: number;
    file?: {
      size: number;
      free: number;
      live?: number;
      history?: number;
      deleted?: number;
      overhead?: number;
    } | null;
    /** Why only current values are read. */
    obstacle?: Problem;
    isDone: boolean;
  };
  search: {
    keys: string[];
    read: number;
    total: number;
    isRestricted: boolean;
    end: "more" | "complete" | null;
  };
}
