import {
  AppService,
  type AppState,
  type RevisionState,
  type ServiceState,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { homeDirectoryText } from "../../../agent/spec/home/home_text.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { groupSimilar, mergeSentences, someOf } from "../../../runtime/lib/wording/repeats.ts";
import { readStatusSummary } from "../../client/answers.ts";
import { readIncidents } from "../../client/incidents.ts";
import { connectApi } from "../../client/mod.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatAge, formatLines, formatTable, formatTime, urlText } from "../../output/mod.ts";
import { statusSummaryText } from "../../output/findings.ts";
import { incidentJson, incidentsText } from "../../output/incidents.ts";
import { changesJson } from "./rollout/rollout.ts";
import { operationLines, readOperations } from "../../client/operations.ts";

/** Maximum number of incidents that `hypercore apps APP` shows. */
const INCIDENTS = 10;

/** Runs `hypercore apps [APP]`. Prints all applications, or the services, revisions and incidents of one. */
export async function apps(
  application: string | undefined,
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  const action = application === undefined ? "Cannot list applications" : `Cannot show "${application}"`;
  const { applications } = await api.client(AppService).list({ application }).catch(api.failure(action));
  if (application === undefined) {
    // Print the cluster's status on standard error, because scripts expect the table on the first line of
    // standard output.
    if (!options.json) await io.err(statusSummaryText(await readStatusSummary(api)));
    await io.out(
      options.json ? `${JSON.stringify(applications.map(appJson), null, 2)}\n` : overview(applications),
    );
    return;
  }
  const [found] = applications;
  if (found === undefined) throw new CommandError(`${action}: there is no such application`);
  const hasVolumes = found.services.some(({ volumes }) => Object.keys(volumes).length > 0);
  const [history, operations, situation] = await Promise.all([
    readIncidents(api, { name: application, limit: INCIDENTS }),
    hasVolumes && !options.json ? readOperations(api, { application }).then(operationLines) : [],
    options.json ? "" : readStatusSummary(api, application).then(statusSummaryText),
  ]);
  await io.out(
    options.json
      ? `${JSON.stringify({ ...appJson(found), incidents: history.incidents.map(incidentJson) }, null, 2)}\n`
      : details(found, { operations, situation, nowMs: Date.now() }) +
        `\n${incidentsText(history, { name: application, nowMs: Date.now() })}`,
  );
}

function overview(applications: readonly AppState[]): string {
  const table = formatTable(
    ["NAME", "REVISION", "STATUS", "READY", "URL"],
    applications.map(({ name, revision, status, problem, services, ...application }) => {
      const [ready, replicas] = [sum(services, "ready"), sum(services, "replicas")];
      return [
        name,
        revisionText(revision),
        statusText({ status, problem, services }),
        `${ready}/${replicas}`,
        urlTexts(application).join(" "),
      ];
    }),
  );
  return table + formatLines([
    ...applications.flatMap(({ pendingMoves }) => pendingMoves),
    ...volumeLines(applications),
    ...applications.flatMap(imageLines),
  ]);
}

function statusText(
  { status, problem, services }: Pick<AppState, "status" | "problem" | "services">,
): string {
  const isRestored = services.some(({ restoredAtMs }) => Object.keys(restoredAtMs).length > 0);
  const hasFailedUpdate = problem !== "" && status !== "failed";
  return [status, hasFailedUpdate && "last update failed", isRestored && "restored"].filter(Boolean).join(
    ", ",
  );
}

/**
 * Returns status lines for the applications' volumes that are mirrored or were restored from a backup.
 * Volumes with the same status share a line.
 */
function volumeLines(applications: readonly AppState[]): string[] {
  const restores = applications.flatMap(({ name, services }) =>
    mergeSentences(
      Array.from(
        new Map(services.flatMap(({ restoredAtMs }) => Object.entries(restoredAtMs))),
        ([volume, atMs]) =>
          `${volume} is restored as of ${
            formatTime(atMs)
          }; to clear this notice, run: ${commandLine`hypercore backup acknowledge ${name}`}`,
      ),
      { prefix: "volume " },
    )
  );
  const services = applications.flatMap(({ services }) => services);
  const copies = new Map(services.flatMap(({ copies }) => Object.entries(copies)));
  const states = services.flatMap(({ copyStates }) => copyStates);
  const sorted = ([volume]: [string, string]) =>
    [...new Set(states.filter((each) => each.volume === volume).map(({ node, state }) => `${node} ${state}`))]
      .sort().join(", ");
  return restores.concat(
    groupSimilar([...copies], sorted).map((same) => {
      if (same.length === 1) return `copies of volume ${same[0][0]}: ${same[0][1]}`;
      return `copies of ${same.length} volumes (${someOf(same.map(([name]) => name))}): ${sorted(same[0])}`;
    }),
  );
}

/** Returns a line for each service whose image tag now points to a newer image in the registry. */
function imageLines({ services }: AppState): string[] {
  return services.filter(({ newerImage }) => newerImage !== "").map((service) =>
    `a newer ${service.image} exists; to update, run this in the project's directory: ${commandLine`hypercore up --pull always --no-deps ${service.name}`}`
  );
}

function sum(services: readonly ServiceState[], field: "ready" | "replicas"): number {
  return services.reduce((total, service) => total + service[field], 0);
}

function urlTexts({ urls, privateUrls }: Pick<AppState, "urls" | "privateUrls">): string[] {
  return urls.map((url) => urlText({ url, isUrlPrivate: privateUrls.includes(url) }));
}

function revisionText(revision: bigint): string {
  return revision === 0n ? "" : String(revision);
}

function details(
  application: AppState,
  { operations, situation, nowMs }: { operations: string[]; situation: string; nowMs: number },
): string {
  const { name, problem, troubles, services, revisions, home } = application;
  const remarks = [
    ...mergeSentences(troubles, { volumes: services.flatMap(({ volumes }) => Object.keys(volumes)) }),
    ...(problem === "" || situation.includes(problem) ? [] : [`the last rollout failed: ${problem}`]),
    ...(application.copies > 0 ? [`deployed with ${commandLine`--copies ${application.copies}`}`] : []),
    ...(application.minCopies > 0
      ? [`deployed with ${commandLine`--min-copies ${application.minCopies}`}`]
      : []),
    ...home?.folders.map((state) => homeDirectoryText(state, home)) ?? [],
    // The status summary already names the moves that are blocked.
    ...application.pendingMoves.filter((text) => !situation.includes(text)),
    ...application.services.flatMap(({ name, stopReason }) => stopReason ? `${name}: ${stopReason}` : []),
    ...volumeLines([application]),
    ...operations,
    ...imageLines(application),
    ...urlTexts(application),
  ];
  return [
    (formatLines([`${name}: ${statusText(application)}`]) + situation + formatLines(remarks)).replace(
      /\n+$/,
      "\n",
    ),
    formatTable(["SERVICE", "IMAGE", "READY", "REPLICAS", "DATA"], services.map(serviceRow)),
    formatTable(
      ["REVISION", "AGE", "BY", "CAUSE", "STATUS", "CHANGES"],
      revisions.map((revision) => revisionRow(revision, nowMs)),
    ),
  ].join("\n");
}

function serviceRow(service: ServiceState): string[] {
  const { name, image, replicas, ready, stopped, sleeping, workloadIds, volumes } = service;
  const data = groupSimilar(Object.entries(volumes), ([, node]) => node)
    .map((same) => `${someOf(same.map(([volume]) => volume))} on ${same[0][1]}`);
  return [
    name,
    image,
    service.schedule
      ? `at ${service.schedule}`
      : `${ready}/${replicas}${stopped > 0 ? ` (${stopped} stopped)` : ""}${
        sleeping > 0 ? ` (${sleeping} sleeping)` : ""
      }`,
    workloadIds.join(" "),
    data.join(", "),
  ];
}

function revisionRow(revision: RevisionState, nowMs: number): string[] {
  const { number, createdAtMs, createdBy, cause, commit, status, problem, changes } = revision;
  const changed = changes.filter(({ action }) => action !== "keep").map(({ service, action }) =>
    `${action} ${service}`
  );
  return [
    String(number),
    formatAge(nowMs - Number(createdAtMs)),
    createdBy,
    commit ? `${cause} (${commit.id.slice(0, 7)} ${commit.subject.slice(0, 50)})` : cause,
    problem === "" ? status : `${status}: ${problem}`,
    changed.join(", "),
  ];
}

function appJson(
  {
    name,
    revision,
    status,
    problem,
    troubles,
    services,
    revisions,
    urls,
    privateUrls,
    copies,
    minCopies,
    home,
    pendingMoves,
  }: AppState,
) {
  return {
    name,
    revision: Number(revision),
    status,
    problem: problem || undefined,
    troubles: troubles.length > 0 ? troubles : undefined,
    pendingMoves: pendingMoves.length > 0 ? pendingMoves : undefined,
    urls,
    privateUrls: privateUrls.length > 0 ? privateUrls : undefined,
    copies: copies || undefined,
    minCopies: minCopies || undefined,
    home: home && {
      node: home.node,
      folders: home.folders.map(({ folder, holder, absence }) => ({
        path: folder!.path,
        holder,
        absence: absence || undefined,
        original: folder!.original || undefined,
      })),
    },
    services: services.map((
      {
        name,
        image,
        newerImage,
        replicas,
        ready,
        stopped,
        sleeping,
        workloadIds,
        volumes,
        copies,
        restoredAtMs,
      },
    ) => ({
      name,
      image,
      newerImage: newerImage || undefined,
      replicas,
      ready,
      stopped: stopped || undefined,
      sleeping: sleeping || undefined,
      workloadIds,
      volumes,
      ...(Object.keys(copies).length > 0 && { copies }),
      ...(Object.keys(restoredAtMs).length > 0 && {
        restoredAt: Object.fromEntries(
          Object.entries(restoredAtMs).map(([name, atMs]) => [name, formatTime(atMs)]),
        ),
      }),
    })),
    ...(revisions.length > 0 && { revisions: revisions.map(revisionJson) }),
  };
}

function revisionJson(
  { number, createdAtMs, createdBy, cause, commit, status, problem, changes }: RevisionState,
) {
  return {
    number: Number(number),
    createdAt: formatTime(createdAtMs),
    createdBy,
    cause,
    commit: commit && { id: commit.id, subject: commit.subject },
    status,
    problem: problem || undefined,
    changes: changesJson(changes),
  };
}
