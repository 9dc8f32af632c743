/** The forecast of how long a migration from Docker interrupts the services. */

import { stayingServices } from "../../../../agent/apps/home_node/staying_services.ts";
import { formatBytes, formatLines } from "../../../output/mod.ts";
import type { Paragraph } from "../../apps/deployment/question.ts";
import type { MigrationPlan } from "./plan.ts";

/**
 * Assumed downtime of a migration from Docker for copying the last changes and starting the services, in
 * seconds. See "Migrating from Docker" in docs/development/benchmarks.md.
 */
const SWITCH_SECONDS = 5;
/** Assumed speed of copying many small files, in bytes per second. */
const COPY_BYTES_PER_SECOND = 20 << 20;

/**
 * Amount of data that is copied before the stop, from which the plan warns that changed files prolong the downtime, in
 * bytes. With less, they add little.
 */
const LARGE_BYTES = 256 << 20;

/** One of the projects that migrate together. */
export interface MigratingProject extends Pick<MigrationPlan, "application" | "project"> {
  copies: readonly Pick<MigrationPlan["copies"][number], "service" | "sizeBytes">[];
  /** The project's directories that become managed directories. */
  directories: readonly { sizeBytes: number }[];
  /**
   * Which services' volumes are certain to be copied while the project still runs in Docker: those of all
   * services, only those of the services that stay on the node with the project directory, or none.
   */
  copiedEarly: "all" | "staying" | "none";
}

/**
 * Returns the downtime forecast for the plan and for the `--json` result. Returns an empty forecast if none
 * of the projects is running in Docker.
 */
export function forecastDowntime(
  projects: readonly MigratingProject[],
): { paragraphs: Paragraph[]; json: { downtimeSeconds?: number } } {
  const isRunning = projects.some(({ project }) => project.containers.some(({ State }) => State.Running));
  if (!isRunning) return { paragraphs: [], json: {} };
  const bytes = totalBytes(projects.flatMap(copiedAfterStop));
  const earlyBytes = totalBytes(projects.flatMap(({ copies, directories }) => [...copies, ...directories])) -
    bytes;
  const copySeconds = Math.round(bytes / COPY_BYTES_PER_SECOND);
  const seconds = SWITCH_SECONDS + copySeconds;
  const duration = seconds < 120 ? `${seconds} seconds` : `${Math.round(seconds / 60)} minutes`;
  const lines = [
    `The site will be down for about ${duration}, plus the time that its services take to stop and to start.`,
  ];
  if (copySeconds > 0) {
    const speed = `${formatBytes(COPY_BYTES_PER_SECOND)}/s`;
    lines.push(
      `  This assumes that ${formatBytes(bytes)} are copied after the stop, at ${speed}.`,
      "  Data is copied before the stop only if root runs this command on the node that gets the data.",
    );
  }
  if (earlyBytes >= LARGE_BYTES) {
    lines.push(
      "  Each file that changes during the migration is read again in full after the stop.",
      "  For a database that is being written, expect up to a minute more for each GiB of such files.",
    );
  }
  return {
    paragraphs: [{ text: formatLines(lines), needsConsent: false }],
    json: { downtimeSeconds: seconds },
  };
}

function totalBytes(all: readonly { sizeBytes: number }[]): number {
  return all.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
}

function copiedAfterStop(
  { application, copies, directories, copiedEarly }: MigratingProject,
): { sizeBytes: number }[] {
  if (copiedEarly === "all") return [];
  if (copiedEarly === "none") return [...copies, ...directories];
  const staying = stayingServices(application.services, { node: "", isMovedIn: true });
  return copies.filter(({ service }) => !staying.some(({ name }) => name === service.name));
}
