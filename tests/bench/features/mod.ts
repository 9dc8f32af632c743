/**
 * Times each feature through each interface that users call, at a usual size and at ten times that size. Each file in subjects/ has
 * the rows of one subject, in the form of row.ts.
 */

import { machineFacts } from "../support/agent.ts";
import { setting } from "../support/setting.ts";
import { measureSubject, type Result } from "./measure.ts";
import { report } from "./report.ts";
import type { Subject } from "./row.ts";
import { ACCESS } from "./subjects/access.ts";
import { BACKUPS } from "./subjects/backups.ts";
import { BUILDS } from "./subjects/builds.ts";
import { CLUSTER } from "./subjects/cluster.ts";
import { CONTAINERS } from "./subjects/containers.ts";
import { FILES } from "./subjects/files.ts";
import { FOLLOWERS } from "./subjects/followers.ts";
import { IMAGES } from "./subjects/images.ts";
import { LOGS } from "./subjects/logs.ts";
import { PROJECTS } from "./subjects/projects.ts";
import { STATUS } from "./subjects/status.ts";
import { STREAMS } from "./subjects/streams.ts";
import { TENANTS } from "./subjects/tenants.ts";
import { VOLUMES } from "./subjects/volumes.ts";
import { programOf } from "./systems.ts";

const SUBJECTS: readonly Subject[] = [
  STREAMS,
  IMAGES,
  BUILDS,
  FILES,
  FOLLOWERS,
  STATUS,
  LOGS,
  CONTAINERS,
  PROJECTS,
  VOLUMES,
  ACCESS,
  TENANTS,
  BACKUPS,
  CLUSTER,
];

/** Default number of rounds, and time after which a row begins no further round; overridden by ROUNDS and ROW_SECONDS. */
const [ROUNDS, ROW_SECONDS] = [3, 1];

/**
 * Measures all rows, or the rows and subjects that $ROWS lists with commas; `targets` stands for the rows with a target. Returns
 * Markdown. A row that fails sets the exit code, and the others still run. Throws for invalid settings.
 */
export async function featuresBench(): Promise<string> {
  if (programOf("hypercore") === undefined) {
    return "Not measured: this benchmark needs the absolute path of an executable in HYPERCORE_PROGRAM.";
  }
  const effort = { rounds: setting("ROUNDS", ROUNDS), rowMs: 1000 * setting("ROW_SECONDS", ROW_SECONDS) };
  const results: Result[] = [];
  for (const subject of selected(Deno.env.get("ROWS")?.split(","))) {
    const beganMs = performance.now();
    results.push(...await measureSubject(subject, effort));
    console.error(`${subject.name} took ${((performance.now() - beganMs) / 1000).toFixed(0)} s`);
  }
  if (results.some(({ problem }) => problem !== undefined)) Deno.exitCode = 1;
  return `${machineFacts()}; medians of up to ${effort.rounds} rounds, at the usual / the large size\n\n${
    report(results)
  }`;
}

function selected(names: readonly string[] | undefined): readonly Subject[] {
  if (names === undefined) return SUBJECTS;
  const known = [
    "targets",
    ...SUBJECTS.flatMap((subject) => [subject, ...subject.rows].map(({ name }) => name)),
  ];
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined) {
    throw new Error(`Cannot measure row "${unknown}": there are ${known.join(", ")}`);
  }
  return SUBJECTS.map((subject) => ({
    ...subject,
    rows: subject.rows.filter(({ name, target }) =>
      names.includes(subject.name) || names.includes(name) ||
      (target !== undefined && names.includes("targets"))
    ),
  })).filter(({ rows }) => rows.length > 0);
}
