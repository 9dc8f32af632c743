import { inStages } from "../../../../agent/apps/core/releases.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { allDone } from "../../../../runtime/lib/async.ts";
import type { Io } from "../../../io.ts";
import type { Journal, StoppedProject } from "../deployment/changes.ts";
import type { DockerContainer, DockerEngine } from "./engine.ts";
import { nameOf, serviceOf } from "./project.ts";

/**
 * How often to poll a container's health, in milliseconds, and the maximum number of polls before its
 * dependents start anyway.
 */
const [HEALTH_POLL_MS, MAX_HEALTH_POLLS] = [500, 240];

/**
 * Stops a project's containers, dependents first, each with its own stop signal and grace period. Changes
 * their restart policies so that they stay stopped after a reboot.
 */
export async function stopProject(
  containers: readonly DockerContainer[],
  { services, engine, journal, signal }: {
    services: readonly Service[];
    engine: DockerEngine;
    journal: Journal;
    signal: AbortSignal;
  },
): Promise<void> {
  const policies = containers.map((each) => ({
    id: each.Id,
    before: policyOf(each),
    after: policyAfterMove(each),
  }))
    .filter(({ before, after }) => before !== after);
  const project: StoppedProject = { stages: stagesOf(containers, services), policies, stopping: [] };
  await journal.add("stoppedProjects", project);
  await setPolicies(project, { engine, to: "after" });
  for (const stage of project.stages.toReversed()) {
    signal.throwIfAborted();
    project.stopping = idsOf(stage);
    await journal.save();
    await engine.change(["stop", ...project.stopping]);
  }
  project.stopping = [];
}

/**
 * Restarts the Docker containers that {@linkcode stopProject} has stopped, and restores their restart
 * policies. Continues after a failure, and returns the error messages of the steps that failed.
 */
export async function restoreProject(
  project: StoppedProject,
  { engine, io }: { engine: DockerEngine; io: Pick<Io, "sleep"> },
): Promise<string[]> {
  const problems: string[] = [];
  const note = (error: Error) => void problems.push(error.message);
  const change = async (verb: string, ids: string[], unless: "Running" | "Paused") => {
    const now = await engine.inspect("container", ids);
    const due = ids.filter((id) => !now.some(({ Id, State }) => Id === id && State[unless]));
    if (due.length > 0) await engine.change([verb, ...due]);
  };
  // Wait for pending stops first. Docker completes a stop that a dead command requested, even if the
  // container still appears to be running.
  if (project.stopping.length > 0) await engine.change(["stop", ...project.stopping]).catch(note);
  await setPolicies(project, { engine, to: "before" }).catch(note);
  for (const stage of project.stages) {
    await change("start", idsOf(stage), "Running").catch(note);
    await awaitHealth(idsOf(stage.filter(({ isAwaited }) => isAwaited)), { engine, io }).catch(note);
  }
  await change("pause", idsOf(project.stages.flat().filter(({ isPaused }) => isPaused)), "Paused").catch(
    note,
  );
  return problems;
}

/** Waits for the first result of the containers' health checks. */
async function awaitHealth(
  ids: readonly string[],
  { engine, io }: { engine: DockerEngine; io: Pick<Io, "sleep"> },
): Promise<void> {
  for (let polls = 0; polls < MAX_HEALTH_POLLS; polls++) {
    const now = await engine.inspect("container", ids);
    if (!now.some(({ State }) => State.Running && State.Health?.Status === "starting")) return;
    await io.sleep(HEALTH_POLL_MS, new AbortController().signal);
  }
}

async function setPolicies(
  { policies }: StoppedProject,
  { engine, to }: { engine: DockerEngine; to: "before" | "after" },
): Promise<void> {
  await allDone(Array.from(
    Map.groupBy(policies, (each) => each[to]),
    ([name, all]) => engine.change(["update", `--restart=${name}`, ...idsOf(all)]),
  ));
}

/**
 * Groups the running containers into start stages, dependencies first. Containers that no cluster service
 * replaces come last.
 */
function stagesOf(
  containers: readonly DockerContainer[],
  services: readonly Service[],
): StoppedProject["stages"] {
  const running = containers.filter(({ State }) => State.Running);
  const awaited = services.flatMap(({ dependsOn }) => dependsOn).filter(({ condition }) =>
    condition === "healthy"
  );
  const stages = inStages(services)
    .map((stage) => running.filter((each) => stage.some(({ name }) => name === serviceOf(each))));
  const others = running.filter((each) => !stages.flat().includes(each));
  return [...stages, others].filter((stage) => stage.length > 0).map((stage) =>
    stage.map((each) => ({
      id: each.Id,
      name: nameOf(each),
      isPaused: each.State.Paused,
      isAwaited: awaited.some(({ service }) => service === serviceOf(each)),
    }))
  );
}

function idsOf(containers: readonly { id: string }[]): string[] {
  return containers.map(({ id }) => id);
}

/** Returns a container's restart policy in the format of `docker update --restart`. */
function policyOf({ HostConfig: { RestartPolicy: { Name, MaximumRetryCount } } }: DockerContainer): string {
  return (Name || "no") + (MaximumRetryCount > 0 ? `:${MaximumRetryCount}` : "");
}

/**
 * Returns a restart policy that keeps a container stopped when dockerd restarts. Only `unless-stopped`
 * remembers a `docker stop`, and only if the container was running at the time.
 */
export function policyAfterMove(container: DockerContainer): string {
  const policy = policyOf(container);
  return policy === "unless-stopped" || (policy === "always" && container.State.Running)
    ? "unless-stopped"
    : "no";
}
