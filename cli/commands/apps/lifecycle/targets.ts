import { parseServiceName } from "../../../../agent/spec/replica_name.ts";
import { type Api, apiError, connectApi } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { type ClientOptions, requireId } from "../../../options/mod.ts";
import { followRollout, type Rollout } from "../rollout/rollout.ts";
import { resolveNames } from "../../../current_project/mod.ts";
import { confirmEarlierRemoval } from "./earlier_removal.ts";
import { isPresent, projectPart } from "./project_part.ts";
import { printDone } from "../../../output/done.ts";

/** Maximum number of workloads that a command such as `stop` or `restart` acts on at the same time. */
const MAX_PARALLEL = 16;

/** Options of the lifecycle commands, such as `stop` and `restart`. `grace` is in milliseconds. */
export type TargetOptions = ClientOptions & { id?: string; grace?: number; volumes?: true; json?: true };

/** Selected services of an application. An empty list means the whole application. */
export interface Selection {
  application: string;
  services: string[];
}

/**
 * What a command's argument names: one service of an application or, if `service` is absent, the whole
 * application.
 */
interface Part {
  application: string;
  service?: string;
}

/** The applications, services and workloads that a command's arguments name. */
export interface Targets {
  selections: Selection[];
  /** Ids or names of individually selected workloads and replicas. */
  ids: string[];
  /** The command's verb, such as "stop", for messages. */
  verb: string;
  api: Api;
  io: Io;
  options: TargetOptions;
}

/**
 * Classifies a command's arguments as applications, services or workloads. Without arguments, selects the
 * project's active services. Throws `UsageError`.
 */
export async function findTargets(
  given: readonly string[],
  { verb, options, io }: Pick<Targets, "verb" | "options" | "io">,
): Promise<Targets> {
  const names = options.id !== undefined && given.length === 0
    ? []
    : await resolveNames(given, { options, io, removes: verb === "remove" });
  if (options.id !== undefined || names.length === 0) names.unshift(requireId(options.id));
  const api = connectApi(options, io);
  const ids: string[] = [];
  const parts: Part[] = [];
  for (const text of names.map(requireId)) {
    const name = parseServiceName(text);
    const isOfProject = text !== options.id && !given.includes(text) && !given.includes(`${text}/`);
    if (isOfProject && name?.slot === undefined) {
      parts.push(...await deployedParts(name ?? { application: text }, { verb, api, options, io }));
    } else if (name !== undefined && name.slot === undefined) parts.push(name);
    else if (name === undefined && await findApplication(api, text)) parts.push({ application: text });
    else ids.push(text);
  }
  const selections = [...Map.groupBy(parts, ({ application }) => application)].map(([application, own]) => ({
    application,
    services: own.every(({ service }) => service) ? own.map(({ service }) => service!) : [],
  }));
  return { selections, ids, verb, api, io, options };
}

/**
 * Returns the selected services of a project that have replicas, or the whole application if all of its
 * services are selected. If none has replicas, only the command `start` fails, as in Compose.
 */
async function deployedParts(
  { application, service }: Part,
  { verb, api, options, io }: Omit<Targets, "selections" | "ids">,
): Promise<Part[]> {
  const { services = [] } = await findApplication(api, application) ?? {};
  const { own, others } = service === undefined
    ? await projectPart({ services }, { options, io })
    : { own: services.filter((each) => each.name === service && isPresent(each)), others: services };
  if (own.length > 0) {
    return others.length === 0 ? [{ application }] : own.map(({ name }) => ({ application, service: name }));
  }
  const subject = `"${service ?? application}"`;
  if (verb === "start") {
    throw new CommandError(`Cannot start ${subject}: it has no container; "hypercore up" creates it`);
  }
  if (verb === "remove") {
    await confirmEarlierRemoval({ application, services: service ? [service] : [] }, api);
  }
  await io.err(`note: ${subject} has no container\n`);
  return [];
}

/**
 * Runs a command on all its targets, continuing after failures, and prints the id of each workload.
 * `onWorkload` can return extra fields for `--json`. Returns the exit code.
 */
export async function perform(
  { selections, ids, verb, api, io, options: { json } }: Targets,
  { done, onServices, onWorkload }: {
    /** Past-tense verb for the success message, such as "Restarted", or a function that returns it for a workload. */
    done: string | ((id: string) => string);
    onServices(selection: Selection, ...call: Parameters<Rollout["call"]>): ReturnType<Rollout["call"]>;
    onWorkload(id: string): Promise<object | void>;
  },
): Promise<number> {
  let code: number = exitCode.ok;
  const report = async (error: unknown) => {
    if (!(error instanceof CommandError) || error.code === exitCode.interrupted) throw error;
    await io.err(`hypercore: ${error.message}\n`);
    return exitCode.failed;
  };
  for (const selection of selections) {
    const { application, services } = selection;
    const action = `Cannot ${verb} "${
      services.length === 1 ? `${application}/${services[0]}` : application
    }"`;
    const call: Rollout["call"] = (options) => onServices(selection, options);
    code = await followRollout({ api, application, action, call, json }, io).catch(report) || code;
  }
  const succeeded: string[] = [];
  const pending = ids.values();
  await Promise.all(Array.from({ length: MAX_PARALLEL }, async () => {
    for (const id of pending) {
      try {
        const fields = await onWorkload(id);
        await io.out(`${json ? JSON.stringify({ id, ...fields }) : id}\n`);
        succeeded.push(id);
      } catch (error) {
        code = await report(apiError(`Cannot ${verb} "${id}"`, api, error));
      }
    }
  }));
  for (const [outcome, ids] of Map.groupBy(succeeded, (id) => typeof done === "string" ? done : done(id))) {
    const subject = ids.length === 1 ? `"${ids[0]}"` : `${ids.length} workloads`;
    await printDone(`${outcome} ${subject}.`, io, { json });
  }
  return code;
}
