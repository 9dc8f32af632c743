import { createHash } from "node:crypto";
import { Code, ConnectError } from "@connectrpc/connect";
import { ClusterService } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Api } from "../../client/mod.ts";
import { findApplication } from "../../client/names.ts";
import type { ComposeApplication, Reach } from "../../compose/types.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import { ask, type Paragraph } from "./question.ts";
import { realPath } from "../../compose/reaches.ts";
import { CommandError } from "../../exit.ts";

/** Key of a folder into which the user has checked the application out. That chooses its name, as `-p` does. */
const CHECKED_OUT = "checkout";

/** Something that a deployment reaches outside its project or application. */
export interface PlannedReach extends Reach {
  /** Whether the user has not allowed it before. */
  isNew: boolean;
}

/** The parts of an application that need consent, and those that identify its project. */
type Project = Pick<ComposeApplication, "application" | "folder" | "reaches" | "ownIfNew" | "realPaths">;

/**
 * The user's consent to what a project reaches outside itself or its application. It is stored on this machine, for the project's
 * folder and the application's name: see docs/explanations/compose.md.
 */
export class Consent {
  private constructor(
    private readonly project: Project,
    /** Keys of what the user has allowed before. */
    private readonly given: ReadonlySet<string>,
    /** Everything that the project reaches. */
    readonly reaches: readonly PlannedReach[],
  ) {}

  /** Compares what a project reaches with what the user has allowed before. Sends nothing of the project but its name. */
  static async of({ project, api, io }: { project: Project; api: Api; io: Io }): Promise<Consent> {
    const given = await readConsent(project, io);
    const isNew = (reach: Reach) => keysOf(reach).some((key) => !given.has(key));
    const doubted = given.has(CHECKED_OUT) ? [] : project.ownIfNew.filter(isNew);
    const reaches = [...await existing(doubted, api), ...project.reaches];
    return new Consent(project, given, reaches.map((reach) => ({ ...reach, isNew: isNew(reach) })));
  }

  /** Like {@linkcode Consent.of} where no agent can be asked. An application whose name the files choose counts as existing. */
  static async withoutCluster(project: Project, io: Io): Promise<Consent> {
    const given = await readConsent(project, io);
    const isNew = (reach: Reach) => !given.has(keyOf(reach));
    const reaches = [...project.ownIfNew.filter(isNew), ...project.reaches];
    return new Consent(project, given, reaches.map((reach) => ({ ...reach, isNew: isNew(reach) })));
  }

  get isNeeded(): boolean {
    return this.reaches.some(({ isNew }) => isNew);
  }

  get paragraph(): Paragraph {
    return this.#paragraphOf(this.reaches);
  }

  /** The same for a plan that has a row for each mounted path. */
  get paragraphBesidePaths(): Paragraph {
    return this.#paragraphOf(this.reaches.filter(({ kind }) => kind !== "folder"));
  }

  /** Throws {@linkcode CommandError} if `--yes` would let a workload choose what is mounted, by a link that it has made. */
  refuseBlindYes({ options, action }: { options: { yes?: true }; action: string }): void {
    const found = this.reaches.find(({ isNew, untrustedLink }) => isNew && untrustedLink !== undefined);
    if (found === undefined || !options.yes) return;
    throw new CommandError(printable(
      `${action}: ${found.untrustedLink} is a symbolic link that a workload may have made, and leads a mount to ${
        found.targets![0]
      }; ` +
        "if you want that, mount that path itself, or agree at a terminal without --yes",
      Infinity,
    ));
  }

  #paragraphOf(reaches: readonly PlannedReach[]): Paragraph {
    const isTaken = this.reaches.some(({ kind }) => kind === "application");
    return {
      text: reachesText(reaches),
      needsConsent: this.isNeeded,
      alternative: isTaken ? "-p NAME selects the application" : undefined,
    };
  }

  /** Asks the user about these reaches alone. Throws like {@linkcode ask}. */
  ask(action: string, io: Io): Promise<void> {
    return ask([this.paragraph], { action, io });
  }

  /** Throws {@linkcode CommandError} if a path of this machine no longer leads where it did when the user was asked. */
  checkLinks(action: string): void {
    for (const [path, before] of this.project.realPaths) {
      const now = realPath(path);
      if (now === before) continue;
      throw new CommandError(
        printable(
          `${action}: ${path} now leads to ${now} instead of ${before}; run the command again`,
          Infinity,
        ),
      );
    }
  }

  /** Stores the consent for later deployments. If that fails, prints a note. */
  async remember(io: Io): Promise<void> {
    const { folder, application, reaches, ownIfNew } = this.project;
    const allowed = [...new Set([...this.given, ...[...reaches, ...ownIfNew].flatMap(keysOf)])];
    if (allowed.length > this.given.size) await writeConsent(allowed, { folder, application, io });
  }
}

/** Stores that the files of a folder may name an application, and use its volumes and networks. If that fails, prints a note. */
export async function rememberCheckout(
  name: string,
  { folder, io }: { folder: string; io: Io },
): Promise<void> {
  const project = { folder, application: { name } };
  const allowed = (await readConsent(project, io)).add(CHECKED_OUT).add(keyOf({ kind: "application", name }));
  await writeConsent([...allowed], { ...project, io });
}

async function writeConsent(
  allowed: readonly string[],
  { folder, application, io }: ProjectKey & { io: Io },
): Promise<void> {
  try {
    const path = statePath({ folder, application }, { kind: "consent", io });
    if (path === undefined) throw new Error("HOME is not set");
    await io.writePrivateFile(
      path,
      `${JSON.stringify({ folder, application: application.name, allowed }, null, 2)}\n`,
    );
  } catch (error) {
    await io.err(`note: the next deploy may ask for consent: ${printable((error as Error).message)}\n`);
  }
}

/** Descriptions of the kinds of reaches, which the name follows. */
const REACHES: Readonly<Record<Reach["kind"], string>> = {
  file: "reads outside the project",
  variable: "reads your variable",
  build: "builds with",
  application: "replaces the application",
  secret: "reads the cluster's secret",
  volume: "mounts the cluster's volume",
  network: "joins the cluster's network",
  folder: "mounts the node's folder",
  device: "uses the node's device",
  privilege: "weakens its isolation with",
};

/** Formats reaches, one per line. `!` marks those that need consent. Names are never shortened. */
function reachesText(reaches: readonly PlannedReach[]): string {
  return reaches.map(({ kind, name, targets, usedBy, isNew }) => {
    const shown = targets === undefined ? name : `${name} -> ${targets.join(" or ")}`;
    const users = `${printable(usedBy.join(", "))}${isNew ? "" : "; allowed before"}`;
    return `${isNew ? "!" : "="} ${REACHES[kind]} ${printable(shown, Infinity)} (${users})\n`;
  }).join("");
}

/** What identifies a project on this machine. */
type ProjectKey = { folder: string; application: { name: string } };

/** Reports whether the user has deployed an application from a folder whose files choose its name. */
export async function isOwnApplication(
  name: string,
  { folder, io }: { folder: string; io: Io },
): Promise<boolean> {
  return (await readConsent({ folder, application: { name } }, io)).has(
    keyOf({ kind: "application", name }),
  );
}

function keysOf(reach: Reach): string[] {
  return [keyOf(reach), ...(reach.targets ?? []).map((target) => JSON.stringify([keyOf(reach), target]))];
}

function keyOf({ kind, name }: Pick<Reach, "kind" | "name">): string {
  return `${kind} ${name}`;
}

/** Returns the file in which this machine remembers something about a project; undefined if the user has no home. */
export function statePath(
  { folder, application }: ProjectKey,
  { kind, io }: { kind: "consent" | "notes"; io: Io },
): string | undefined {
  const state = stateFolder(io);
  const hash = createHash("sha256").update(folder).digest("hex").slice(0, 32);
  return state && `${state}/${kind}/${application.name}.${hash}.json`;
}

/** Returns the folder with all that this machine remembers for the user; undefined if the user has no home. */
export function stateFolder(io: Io): string | undefined {
  const home = io.env("HOME");
  const state = io.env("XDG_STATE_HOME") || (home && `${home}/.local/state`);
  // A relative path could lead into the project.
  return state?.startsWith("/") ? `${state}/hypercore` : undefined;
}

async function readConsent(project: ProjectKey, io: Io): Promise<Set<string>> {
  const path = statePath(project, { kind: "consent", io });
  try {
    if (path === undefined) return new Set();
    return new Set(JSON.parse(io.readTextFile(path)).allowed);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) {
      await io.err(
        `note: Cannot read your earlier consent "${path}": ${printable((error as Error).message)}\n`,
      );
    }
    return new Set();
  }
}

/** Returns the applications, volumes and networks among `ownIfNew` that the cluster has already. */
async function existing(ownIfNew: readonly Reach[], api: Api): Promise<Reach[]> {
  if (ownIfNew.length === 0) return [];
  const { VolumeService } = await import("../../../proto/gen/hypercore/v1/volume_pb.ts");
  const fail = api.failure("Cannot find out whether the application's name is in use");
  const { states } = await api.client(ClusterService).list({}).catch(fail);
  const networks = states.flatMap(({ workloads }) => workloads).flatMap(({ sourceRequest }) =>
    sourceRequest?.networks ?? []
  );
  // A token with a scope cannot list volumes, and the agent keeps it from those of other scopes.
  const { volumes } = await api.client(VolumeService).list({}).catch((error) =>
    ConnectError.from(error).code === Code.PermissionDenied ? { volumes: [] } : fail(error)
  );
  const found: Reach[] = [];
  for (const each of ownIfNew) {
    const exists = each.kind === "application"
      ? await findApplication(api, each.name) !== undefined
      : (each.kind === "volume" ? volumes.map(({ name }) => name) : networks).includes(each.name);
    if (exists) found.push(each);
  }
  return found;
}
