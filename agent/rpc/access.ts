import type { Role } from "./principal.ts";

/** Access rule of an API method or HTTP path. */
export interface AccessRule {
  /** Minimum role of the client; "none" if no token is required. */
  role: Role | "none";
  /** Settings for the method's audit log entries; absent if its calls are not recorded. */
  recorded?: Recorded;
  /**
   * Authorization check for clients whose token is limited to a scope (see `Scope`). If absent, these clients cannot make the call.
   * The fields of a method's request are checked in every case, see `scope_fields.ts`.
   *
   * - `workload`, `spawn`, `application`: the requested object must be in the scope.
   * - `stats`: all requested `ids` must be in the scope, and the response is filtered.
   * - `list`, `applications`: the response is filtered.
   * - `any`: the call concerns no workload, or its service filters the response.
   */
  scope?: "workload" | "spawn" | "list" | "stats" | "application" | "applications" | "any";
}

/** Settings for recording the calls of a method in the audit log. */
export interface Recorded {
  /** Request fields to log, which identify the object of the call. They must never contain secrets. */
  fields: readonly string[];
  /** Records the call at its first response instead of at its end. Set for long-running calls, such as sessions. */
  isSession?: true;
}

const read: AccessRule = { role: "read" };
const readWorkload: AccessRule = { role: "read", scope: "workload" };
const readLog: AccessRule = { role: "operate", scope: "workload" };
const list: AccessRule = { role: "read", scope: "list" };
const spawn: AccessRule = { role: "operate", scope: "spawn", recorded: { fields: ["name"] } };
const stop: AccessRule = { role: "operate", scope: "workload", recorded: { fields: ["id"] } };
const session: AccessRule = {
  role: "operate",
  scope: "workload",
  recorded: { fields: ["id"], isSession: true },
};

const application: AccessRule = {
  role: "operate",
  scope: "application",
  recorded: { fields: ["application"], isSession: true },
};

function changes(role: Role, ...fields: string[]): AccessRule {
  return { role, recorded: { fields } };
}

/**
 * Access rules of all methods of the API port and all paths of the HTTP API. The agent refuses to start if a method is
 * missing here.
 */
export const ACCESS: Readonly<Record<string, AccessRule>> = {
  "ClusterService/Spawn": spawn,
  "ClusterService/Stop": stop,
  "ClusterService/List": list,
  "ClusterService/Logs": readLog,

  "WorkloadService/Spawn": spawn,
  "WorkloadService/Inspect": readWorkload,
  "WorkloadService/Restart": stop,
  "WorkloadService/StreamLogs": readLog,
  "WorkloadService/Exec": session,
  "WorkloadService/Attach": session,
  "WorkloadService/WatchEvents": readWorkload,

  "ImageService/Pull": changes("operate", "imageRef"),
  "ImageService/Load": changes("operate", "name"),
  "ImageService/FindBlobs": { role: "operate" },
  "ImageService/ListImages": read,
  "ImageService/RemoveImage": changes("operate", "imageRef"),

  "ClusterAdminService/Members": read,
  // The addresses are not recorded, because a malformed one may contain a join token or gossip key.
  "ClusterAdminService/Join": changes("admin"),
  "ClusterAdminService/Leave": changes("admin"),
  "ClusterAdminService/ForceLeave": changes("admin", "node"),
  // Events and queries reach all members, and queries can start and stop workloads.
  "ClusterAdminService/SendEvent": changes("admin", "name"),
  "ClusterAdminService/Query": changes("admin", "name"),
  // The operations "show" and "list" also require the role "admin", because they return the gossip keys.
  "ClusterAdminService/ManageKeys": changes("admin", "operation"),
  // A join token gives access to everything.
  "ClusterAdminService/CreateJoinToken": changes("admin", "uses"),
  "ClusterAdminService/ListJoinTokens": { role: "admin" },
  "ClusterAdminService/RemoveJoinToken": changes("admin", "id"),
  "ClusterAdminService/Revoke": changes("admin", "node"),
  "ClusterAdminService/Review": { role: "admin" },
  "ClusterAdminService/Confirm": changes("admin", "node", "subjects"),
  "ClusterAdminService/Discard": changes("admin", "node", "subjects"),
  "ClusterAdminService/Rtt": read,
  "ClusterAdminService/Reachability": read,
  "ClusterAdminService/Cordon": changes("admin", "node", "cordoned"),
  "ClusterAdminService/Drain": changes("admin", "node"),
  "ClusterAdminService/Move": { ...changes("operate", "id", "to"), scope: "workload" },
  "ClusterAdminService/WatchCluster": read,

  "AppService/Deploy": application,
  "AppService/Rollback": application,
  "AppService/Scale": application,
  "AppService/Restart": application,
  "AppService/Update": {
    role: "operate",
    scope: "workload",
    recorded: { fields: ["id", "imageRef"], isSession: true },
  },
  "AppService/Remove": application,
  "AppService/Backup": changes("operate", "application"),
  "AppService/ListBackups": read,
  "AppService/Restore": changes("operate", "application"),
  "AppService/Acknowledge": changes("operate", "application"),
  "AppService/List": { role: "read", scope: "applications" },
  "AuditService/Read": { role: "admin" },
  "BackupService/Create": changes("operate", "volume", "node"),
  "BackupService/Restore": changes("operate", "volume", "newName", "node"),
  "BackupService/RemoveAll": changes("operate", "volume"),
  "BeaconService/Attest": read,
  "BeaconService/List": read,
  // Denied to tokens with a scope, because it lists the domains of all workloads.
  "CertificateService/List": read,
  "CertificateService/Renew": changes("operate", "name"),
  "CertificateService/ReplaceKey": changes("admin"),
  // The service itself limits these calls to the token's scope.
  "DashboardService/CreateLogin": { role: "read", scope: "any" },
  "DashboardService/ReadHistory": { role: "read", scope: "any" },
  "DashboardService/Watch": { role: "read", scope: "any" },
  "FileService/Stat": { role: "operate", scope: "workload" },
  "FileService/Read": { role: "operate", scope: "workload", recorded: { fields: ["id", "path"] } },
  "FileService/Write": {
    role: "operate",
    scope: "workload",
    recorded: { fields: ["id", "path"], isSession: true },
  },
  "IdentityService/Show": read,
  "IdentityService/Rotate": changes("admin"),
  "LossService/Check": { role: "read", scope: "application" },
  "LossService/PlanLoss": { role: "admin" },
  "LossService/DeclareLost": { role: "admin", recorded: { fields: ["nodes"], isSession: true } },
  "NodeService/Info": { role: "read", scope: "any" },
  // A target receives all secrets. Its address is not recorded, because a malformed one may contain a password.
  "OffsiteService/Set": changes("admin"),
  "OffsiteService/Remove": changes("admin"),
  "OffsiteService/ShowKey": changes("admin"),
  "OffsiteService/Recover": changes("admin"),
  "OffsiteService/Status": read,
  "OffsiteService/BackUp": changes("operate"),
  "OffsiteService/Restore": changes("operate", "volume", "newName"),
  "PolicyService/Get": read,
  "PolicyService/Explain": read,
  "ProofService/Show": readWorkload,
  "ProofService/Verify": readWorkload,
  "ProofService/Export": readWorkload,
  "StatsService/Read": { role: "read", scope: "stats" },
  // Denied to tokens with a scope, because the scope is not checked when a scheduled run starts.
  "ScheduleService/Create": changes("operate", "cron", "timeZone"),
  // Denied to tokens with a scope, because they could see or change the secrets of other workloads.
  "SecretService/Set": changes("operate", "name"),
  "SecretService/List": read,
  "SecretService/Remove": changes("operate", "name"),
  "SecretService/Login": changes("operate", "registry", "username"),
  "SecretService/Logout": changes("operate", "registry"),
  "TokenService/Create": changes("admin", "name", "role", "scope", "domains", "ports", "images"),
  "TokenService/List": { role: "admin" },
  "TokenService/Remove": changes("admin", "name"),
  "TokenService/ReplaceKey": changes("admin"),
  // Denied to tokens with a scope, because volume names can reveal workloads outside it.
  "VolumeService/List": read,
  "VolumeService/Remove": changes("operate", "name", "node"),
  "VolumeService/Acknowledge": changes("operate", "name"),
  "VolumeService/Export": { role: "operate", recorded: { fields: ["name", "node"], isSession: true } },
  "VolumeService/Import": { role: "operate", recorded: { fields: ["name", "node"], isSession: true } },
};

/** Methods that succeed without a majority, although the other side of a partition can change the same thing, and only one change wins. */
export const OVERRIDABLE: ReadonlySet<string> = new Set([
  ...["Deploy", "Rollback", "Scale", "Restart", "Update", "Remove"].map((name) => `AppService/${name}`),
  ...["Set", "Remove", "Login", "Logout"].map((name) => `SecretService/${name}`),
  "ClusterService/Spawn",
  "ClusterService/Stop",
  "WorkloadService/Spawn",
  "ScheduleService/Create",
  "ImageService/Load",
  "OffsiteService/Set",
  "OffsiteService/Remove",
  "TokenService/Create",
  "TokenService/Remove",
  ...["Revoke", "Confirm", "Discard"].map((name) => `ClusterAdminService/${name}`),
]);

/** Settings for recording calls from other nodes in the audit log, by method. Other methods are not recorded. */
export const RECORDED_PEER_CALLS: Readonly<Record<string, Recorded>> = {
  "PeerService/Place": { fields: ["id"] },
  "PeerService/StandBy": { fields: ["id"] },
  "PeerService/FetchImage": { fields: ["imageRef"] },
  "PeerService/Evict": { fields: ["id"] },
  "PeerService/FetchRequest": { fields: ["id"] },
  "PeerService/Cordon": { fields: ["cordoned"] },
  "PeerService/InstallKeys": { fields: [] },
  "TransferService/Read": { fields: ["id", "volume"], isSession: true },
  "TransferService/Hold": { fields: ["id"] },
  "TransferService/Give": { fields: ["id"] },
  "VolumeService/Remove": { fields: ["name"] },
  "VolumeService/Acknowledge": { fields: ["name"] },
  "BackupService/Create": { fields: ["volume"] },
  "BackupService/Restore": { fields: ["volume", "newName"] },
  "BackupService/RemoveAll": { fields: ["volume"] },
  "JointService/TakePart": { fields: [], isSession: true },
  "LossPeerService/RestoreAbandoned": { fields: [] },
  "LossPeerService/EndMove": { fields: ["id", "isKept"] },
  "RepositoryService/RemoveRepository": { fields: ["repository"] },
  "VolumeService/Export": { fields: ["name"], isSession: true },
  "VolumeService/Import": { fields: ["name"], isSession: true },
  "ClusterService/Stop": { fields: ["id"] },
  "FileService/Read": { fields: ["id", "path"] },
  "FileService/Write": { fields: ["id", "path"], isSession: true },
  "WorkloadService/Restart": { fields: ["id"] },
  "WorkloadService/Exec": { fields: ["id"], isSession: true },
  "WorkloadService/Attach": { fields: ["id"], isSession: true },
};

/** Returns the key of a method in {@linkcode ACCESS}: `Service/Method` for the path `package.Service/Method`. */
export function callName(path: string): string {
  return path.slice(path.lastIndexOf(".") + 1);
}
