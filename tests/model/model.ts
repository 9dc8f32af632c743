/**
 * What an owner expects of a project and its data after each command. This module is pure. See docs/development/testing.md.
 *
 * @module
 */

/** The three services: `db` has a named volume, `web` has a writable directory, and `mail` is in a profile and has a named volume. */
export const ROLES = ["db", "web", "mail"] as const;
export type Role = typeof ROLES[number];

/**
 * How the project is deployed. The first three setups mount the directory. `copied` sends a copy of the directory, as a laptop does, and
 * `copied-file` sends a copy of only the data file.
 */
export const SETUPS = ["mirrored", "backed-up", "plain", "copied", "copied-file"] as const;
export type Setup = typeof SETUPS[number];

/** What a Compose file says. */
export interface Definition {
  /** Image version of `db`. The other services always have version 1. */
  version: 1 | 2;
  /** Number of edits of a setting. */
  edits: number;
  /** Whether the service `web` has its second name. */
  isServiceRenamed: boolean;
  /** Whether the writable directory has its second name. */
  isDirectoryRenamed: boolean;
}

/** The rows of each service. A service has no entry while its volume does not exist. */
export type Data = Partial<Record<Role, string[]>>;

export interface RestorePoint {
  data: Data;
  file: Definition;
  /** Version of `db` that was deployed. */
  version: 1 | 2;
}

export interface Model {
  setup: Setup;
  /** What is in charge of the data. */
  place: "nowhere" | "cluster" | "docker";
  file: Definition;
  /** What runs, or ran last. */
  deployed: Definition;
  /** What `rollback` returns to; absent if the model cannot tell. */
  previous?: Definition;
  /** Whether `update` is the reason why the file has another image than the service. */
  isUpdated: boolean;
  /** Whether `db` has a version that has migrated its data and then failed. `deployed` is the definition before that. */
  hasUpdateFailed: boolean;
  /** Whether the cluster has seen version 1 on the data of `db`, and afterwards its migration. Version 1 then needs consent. */
  isVersion1Outdated: boolean;
  /** The deployed services. With `unknown`, both a running and a stopped service are right. */
  services: Partial<Record<Role, "running" | "stopped" | "unknown">>;
  data: Data;
  /** Whether the migration has left the volume of `mail` in Docker, because its profile was not active. */
  isMailInDocker: boolean;
  points: RestorePoint[];
}

export interface Command {
  /** Relative frequency in random sequences. */
  weight: number;
  isPossible(model: Model): boolean;
  /** Changes a model as the owner's edits before the command do. */
  edit?(model: Model): void;
  /** Changes a model as the command does when it succeeds. */
  apply(model: Model): void;
  /** Whether the command saves, replaces or deletes rows, so that a concurrent write would have no single right outcome. */
  needsQuiet?: true;
  /** Typical number of the agent's syncs. Only commands that can be repeated have it, and only those are interrupted. */
  syncs?: number;
}

/** The rows that ledger.c writes by itself. */
export const [MIGRATED, DOWNGRADED, SECOND_WRITER] = ["migrated", "downgraded", "second-writer"];
/** The row that version 5 of `web` stores in `db`. */
export const MIGRATED_BY_CLIENT = "migrated-by-client";
/** The row that `run` writes. */
export const JOB_ROW = "job";

const isInCluster = ({ place }: Model) => place === "cluster";
const isDeployed = (model: Model) => isInCluster(model) && model.services.db !== undefined;
const isDown = (model: Model) => isInCluster(model) && model.services.db === undefined;
const isRunning = (model: Model) =>
  isDeployed(model) && Object.values(model.services).every((state) => state === "running");
const isIntact = (model: Model) => isDeployed(model) && !model.hasUpdateFailed;
const isManaged = ({ setup }: Model) => setup === "mirrored" || setup === "backed-up";
const isCopied = (model: Model) => isInCluster(model) && model.setup.startsWith("copied");
const isFileDeployed = ({ file, deployed }: Model) => JSON.stringify(file) === JSON.stringify(deployed);
const isUpToDate = (model: Model) => isRunning(model) && isFileDeployed(model) && !model.isUpdated;
const canCheckOut = (model: Model) => isInCluster(model) && isManaged(model);

/** Returns an `up` that follows an edit. */
function upAfter(edit: (file: Definition) => void, isPossible = isInCluster): Command {
  return { weight: 3, isPossible, edit: ({ file }) => edit(file), apply: up, syncs: 15 };
}

/** Returns a `restore` of the newest (-1) or the oldest (0) restore point. */
function restoreOf(index: number): Command {
  return {
    weight: 8,
    isPossible: (model) =>
      isInCluster(model) && model.points.length > Math.max(0, index + 1) && !losesPath(model, index),
    apply: (model) => restore(model, model.points.at(index)!),
    needsQuiet: true,
    syncs: 120,
  };
}

/** Returns a `volume remove` of a volume that no service uses. */
function removalOf(role: Role): Command {
  return {
    weight: 3,
    isPossible: (model) =>
      isInCluster(model) && !model.services[role] && dataInCluster(model)[role] !== undefined,
    apply(model) {
      delete model.data[role];
      if (role === "db") model.isVersion1Outdated = false;
    },
    needsQuiet: true,
  };
}

const TABLE = {
  "compose-up": {
    weight: 5,
    isPossible: ({ place }) => place === "nowhere",
    apply(model) {
      model.place = "docker";
      start(model, ["db", "web"]);
    },
  },
  "compose-up-profile": {
    weight: 2,
    isPossible: ({ place, services }) => place !== "cluster" && services.mail !== "running",
    apply(model) {
      model.place = "docker";
      start(model, ROLES);
    },
  },
  "from-docker": { weight: 20, isPossible: ({ place }) => place === "docker", apply: fromDocker, syncs: 190 },
  "to-docker": {
    weight: 3,
    isPossible: (model) =>
      isInCluster(model) && isFileDeployed(model) && model.data.db !== undefined && !model.hasUpdateFailed,
    apply(model) {
      const { mail } = model.services;
      Object.assign(model, {
        place: "docker",
        points: [],
        previous: undefined,
        isUpdated: false,
        isVersion1Outdated: false,
      });
      model.services = model.data.mail ? { mail: "unknown" } : {};
      start(model, mail === "running" ? ROLES : ["db", "web"]);
    },
    syncs: 30,
  },
  "up": { weight: 3, isPossible: ({ place }) => place !== "docker", apply: up, syncs: 60 },
  "up-profile": {
    weight: 4,
    isPossible: ({ place }) => place !== "docker",
    apply(model) {
      up(model);
      if (model.services.mail === undefined) model.previous = undefined;
      start(model, ["mail"]);
    },
    syncs: 60,
  },
  "edit-setting": { ...upAfter((file) => file.edits++), weight: 1 },
  "edit-image": upAfter((file) => file.version = otherVersion(file)),
  "rename-directory": { ...upAfter(renameDirectory), weight: 1 },
  "rename-service": { ...upAfter(renameService, canRenameService), weight: 1 },
  "rename-both": upAfter((file) => {
    renameService(file);
    renameDirectory(file);
  }, canRenameService),
  // Neither a clone of another user nor an edit of the local files may replace what the service has written to its copy.
  "new-clone": upAfter(() => {}, isCopied),
  "edit-local-data": upAfter(() => {}, isCopied),
  "stop": {
    weight: 2,
    isPossible: isDeployed,
    apply: stop,
    syncs: 5,
  },
  // The services save rows as they stop, and all nodes lose their power as soon as the command returns.
  "stop-then-power-cut": {
    weight: 2,
    isPossible: (model) => model.setup === "mirrored" && isRunning(model),
    apply: stop,
    needsQuiet: true,
  },
  // A second replica must be rejected, because it would write to the same data.
  "scale-out": { weight: 2, isPossible: isRunning, apply() {} },
  "scale-to-0-and-back": { weight: 1, isPossible: isRunning, apply: forgetRevisions },
  "down": { weight: 4, isPossible: isDeployed, apply: down, syncs: 15 },
  "down-v": {
    weight: 3,
    isPossible: isDeployed,
    apply(model) {
      delete model.data.db;
      model.isVersion1Outdated = false;
      if (model.services.mail) delete model.data.mail;
      down(model);
    },
    needsQuiet: true,
    syncs: 30,
  },
  "update": {
    weight: 3,
    isPossible: isRunning,
    apply(model) {
      model.previous = model.deployed;
      deploy(model, { ...model.deployed, version: otherVersion(model.deployed) });
      model.isUpdated = true;
      open(model, "db");
    },
    syncs: 15,
  },
  // Version 3 migrates the data and fails. The earlier version must not return by itself.
  "failed-update": {
    weight: 5,
    isPossible: isUpToDate,
    apply(model) {
      noteMigration(model);
      addRow(model, "db", MIGRATED);
      model.services.db = "stopped";
      Object.assign(model, { previous: model.deployed, hasUpdateFailed: true });
    },
  },
  // Version 4 leaves the data untouched. The earlier version must return by itself, and a later edit needs no consent.
  "typo-in-db": {
    weight: 3,
    isPossible: isUpToDate,
    edit: ({ file }) => file.edits++,
    apply: upAfterFailure,
  },
  "typo-in-web": { weight: 3, isPossible: isUpToDate, apply: forgetRevisions },
  // Version 5 of `web` writes to `db` and fails. Version 1 must stay away until the owner deploys it with consent.
  "web-migrates-db": { weight: 3, isPossible: isUpToDate, apply: forgetRevisions, needsQuiet: true },
  // An edit that keeps the image rolls back by itself.
  "failed-edit": {
    weight: 2,
    isPossible: isUpToDate,
    apply: forgetRevisions,
  },
  "run": {
    weight: 4,
    // In both cases the job must have the service's version.
    isPossible: (model) => isIntact(model) && (model.isUpdated || isFileDeployed(model)),
    apply(model) {
      open(model, "db");
      addRow(model, "db", JOB_ROW);
    },
  },
  "rollback": {
    weight: 6,
    isPossible: (model) => (isRunning(model) || model.hasUpdateFailed) && model.previous !== undefined,
    apply(model) {
      deploy(model, model.previous!);
      Object.assign(model, { previous: undefined, isUpdated: false });
      model.services.db = "running";
      open(model, "db");
    },
  },
  "backup": {
    weight: 16,
    isPossible: (model) => isIntact(model) && model.setup !== "plain" && model.points.length < 2,
    apply(model) {
      const { file, deployed, points } = model;
      points.push(structuredClone({ data: dataInCluster(model), file, version: deployed.version }));
    },
    needsQuiet: true,
    syncs: 80,
  },
  "restore": restoreOf(-1),
  "restore-oldest": restoreOf(0),
  // This restore cannot start `web`, and must advise `up`. It is rare, because it waits two minutes for the service.
  "restore-before-rename": {
    ...restoreOf(-1),
    weight: 1,
    isPossible: (model) => isInCluster(model) && losesPath(model, -1),
    syncs: undefined,
  },
  "remove-db-volume": removalOf("db"),
  "remove-mail-volume": removalOf("mail"),
  "purge": {
    weight: 1,
    // Whether a purge deletes a volume that only Docker has depends on its containers, which the model does not know.
    isPossible: ({ place, isMailInDocker }) => place !== "nowhere" && !isMailInDocker,
    apply: purge,
    needsQuiet: true,
    syncs: 30,
  },
  "checkout-renamed": { weight: 2, isPossible: canCheckOut, apply: forgetRevisions, syncs: 15 },
  "checkout-elsewhere": { weight: 2, isPossible: canCheckOut, apply: forgetRevisions },
  "home-reboots": { weight: 1, isPossible: isInCluster, apply() {} },
  "other-node-reboots": { weight: 1, isPossible: isInCluster, apply() {} },
  // The services save rows as they stop.
  "all-shut-down": { weight: 2, isPossible: isInCluster, apply() {}, needsQuiet: true },
  // The owner runs `checkout` and `up` on another node while the home node is dead.
  "home-dies": {
    weight: 3,
    // Creating a mirrored volume takes three reachable nodes, so the database's volume must exist.
    isPossible: (model) =>
      model.setup === "mirrored" && model.data.db !== undefined && (isDown(model) || isRunning(model)),
    apply: upAfterFailure,
  },
} satisfies Record<string, Command>;

export type CommandName = keyof typeof TABLE;
export const COMMANDS: Readonly<Record<CommandName, Command>> = TABLE;

/** Returns the model of a project that has only its files. */
export function newModel(setup: Setup): Model {
  const file: Definition = { version: 1, edits: 0, isServiceRenamed: false, isDirectoryRenamed: false };
  return {
    setup,
    place: "nowhere",
    file,
    deployed: { ...file },
    isUpdated: false,
    hasUpdateFailed: false,
    isVersion1Outdated: false,
    services: {},
    data: {},
    isMailInDocker: false,
    points: [],
  };
}

/** Notes a confirmed write. */
export function addRow({ data }: Model, role: Role, row: string): void {
  data[role] = [...new Set([...data[role] ?? [], row])];
}

/** Reports whether a command must be rejected without consent, because it would start `version` on migrated data. */
export function needsConsent({ isVersion1Outdated, data }: Model, version: 1 | 2): boolean {
  return version === 1 && isVersion1Outdated && !!data.db?.includes(MIGRATED);
}

/** After an interrupted command, its repetition may or may not have created a further revision. */
export function forgetRevisions(model: Model): void {
  model.previous = undefined;
}

function up(model: Model): void {
  const { file, deployed } = model;
  const hasSameNames = file.isServiceRenamed === deployed.isServiceRenamed &&
    file.isDirectoryRenamed === deployed.isDirectoryRenamed;
  model.previous = isIntact(model) && hasSameNames && !isFileDeployed(model) ? deployed : undefined;
  model.place = "cluster";
  start(model, ["db", "web"]);
}

function upAfterFailure(model: Model): void {
  up(model);
  forgetRevisions(model);
}

function fromDocker(model: Model): void {
  model.place = "cluster";
  if (model.services.mail !== "running") delete model.services.mail;
  model.isMailInDocker = model.services.mail === undefined && model.data.mail !== undefined;
  start(model, ["db", "web"]);
}

function dataInCluster({ data, isMailInDocker }: Model): Data {
  const { mail: _, ...withoutMail } = data;
  return isMailInDocker ? withoutMail : data;
}

/** Starts services as the Compose file defines them. */
function start(model: Model, roles: readonly Role[]): void {
  deploy(model, { ...model.file });
  model.isUpdated = false;
  for (const role of roles) {
    model.services[role] = "running";
    if (role === "mail") model.isMailInDocker = false;
    open(model, role);
  }
}

function deploy(model: Model, definition: Definition): void {
  if (definition.version === 1) model.isVersion1Outdated = false;
  else noteMigration(model);
  model.deployed = definition;
  model.hasUpdateFailed = false;
}

function noteMigration(model: Model): void {
  if (isRunning(model) && model.deployed.version === 1 && !model.data.db?.includes(MIGRATED)) {
    model.isVersion1Outdated = true;
  }
}

/** Does what ledger.c does when it opens its data. */
function open(model: Model, role: Role): void {
  const rows = model.data[role] ??= [];
  if (role !== "db") return;
  if (model.deployed.version === 2) addRow(model, role, MIGRATED);
  else if (rows.includes(MIGRATED)) addRow(model, role, DOWNGRADED);
}

function stop(model: Model): void {
  for (const role of ROLES) model.services[role] &&= "stopped";
  if (model.hasUpdateFailed) forgetRevisions(model);
}

function down(model: Model): void {
  model.hasUpdateFailed = false;
  model.services = {};
  model.previous = undefined;
}

function restore(model: Model, point: RestorePoint): void {
  const { services, deployed } = model;
  Object.assign(model.data, structuredClone(point.data));
  model.isUpdated = false;
  model.isVersion1Outdated = false;
  if (model.hasUpdateFailed) forgetRevisions(model);
  if (services.db && deployed.version !== point.version) services.db = "stopped";
  if (!isManaged(model)) return;
  // A managed directory goes back as a whole, with its Compose file.
  model.file = { ...point.file };
  if (services.web === "running" && deployed.isDirectoryRenamed !== point.file.isDirectoryRenamed) {
    services.web = "unknown";
  }
}

/** Reports whether a restore would remove the path that the running `web` mounts, because it has been renamed since the backup. */
function losesPath(model: Model, index: number): boolean {
  const { points, deployed, services } = model;
  const wasRenamed = points.at(index)?.file.isDirectoryRenamed === !deployed.isDirectoryRenamed;
  return isManaged(model) && wasRenamed && (services.web === "running" || services.web === "unknown");
}

function purge(model: Model): void {
  if (model.place === "docker") return;
  // A plain directory belongs to the owner, and stays.
  const data = model.setup === "plain" ? { web: model.data.web } : {};
  Object.assign(model, { ...newModel(model.setup), file: model.file, data, previous: undefined });
}

/** A copied directory belongs to the mount of one service, so a service with another name would get a new copy. */
function canRenameService(model: Model): boolean {
  return isInCluster(model) && !isCopied(model);
}

function renameService(file: Definition): void {
  file.isServiceRenamed = !file.isServiceRenamed;
}

function renameDirectory(file: Definition): void {
  file.isDirectoryRenamed = !file.isDirectoryRenamed;
}

function otherVersion({ version }: Definition): 1 | 2 {
  return version === 1 ? 2 : 1;
}
