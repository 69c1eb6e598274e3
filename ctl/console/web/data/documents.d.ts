// The JSON documents that the server provides. Each `ConsoleSource` in Rust builds them.

export interface ClusterList {
  platform: "kubernetes" | "local" | "standalone";
  clusters: ClusterSummary[];
}

export interface ClusterSummary {
  id: string;
  name: string;
  namespace?: string | null;
  generation?: number | null;
  /** Absent if no operator manages the cluster. */
  status?: OperatorStatus | null;
  /** When the operator last wrote the status. */
  statusTimeMs?: number | null;
}

export interface Cluster extends ClusterSummary {
  endpoints: Endpoint[];
}

export interface Endpoint {
  /** The member's name or URL. */
  id: string;
  /** The member that is expected at this endpoint. */
  memberId: string | null;
  /** False if the endpoint provides only metrics. */
  acceptsCalls: boolean;
}

/** The fields of a ConsistentCluster's status that the page shows. */
export interface OperatorStatus {
  observedGeneration?: number;
  replicas: number;
  readyReplicas: number;
  clusterVersion?: string;
  leader?: { name: string; term: number };
  quorum?: { tolerates: number };
  operation?: { type: string };
  plan?: { step: string; member?: string; waits?: string; have?: number; need?: number }[];
  members?: { name: string; id?: string; role: string; zone?: string }[];
  replica?: { role: string };
  conditions?: Condition[];
}

export interface Condition {
  type: string;
  status: "True" | "False" | "Unknown";
  reason: string;
  message: string;
  lastTransitionTime: string;
}

export interface TimelineEvent {
  timeMs: number;
  reason: string;
  message: string;
  isWarning: boolean;
}

/** Empty if the program knows no repository. */
export interface Backups {
  schedules?: Schedule[];
  backups?: Backup[];
  windows?: RestorableWindow[];
  warnings?: string[];
}

export interface Schedule {
  name: string;
  schedule: string;
  isSuspended: boolean;
  status: {
    nextScheduleTime?: string;
    overdueTime?: string;
    lastVerifiedBackup?: { backupName: string; time: string };
    conditions?: Condition[];
  } | null;
}

export interface Backup {
  name: string;
  createdAt: string | null;
  status: string;
  message?: string | null;
  history?: string;
  revision: number | null;
  keys: number | null;
  sizeBytes: number | null;
}

export interface RestorableWindow {
  history?: string;
  fromRevision: number;
  fromTime: string;
  toRevision: number;
  toTime: string;
}

export interface Documents {
  clusters: ClusterList;
  cluster: Cluster;
  events: TimelineEvent[];
  backups: Backups;
}
