import type { Incident, ListIncidentsResponse } from "../../proto/gen/hypercore/v1/history_pb.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { formatAge, formatLines, formatTime } from "./mod.ts";

/**
 * Formats incidents as paragraphs. The latest and ongoing incidents come last, where they are most visible in
 * a terminal.
 */
export function incidentsText(
  { incidents, truncated, recordedSinceMs }: ListIncidentsResponse,
  { name, nowMs }: { name: string; nowMs: number },
): string {
  if (incidents.length === 0) return `No incidents since ${timeText(recordedSinceMs)} UTC.\n`;
  const head = truncated
    ? `The last ${incidents.length} incidents (for earlier ones: ${commandLine`hypercore events --since 30d ${name}`}):`
    : "Incidents:";
  return formatLines([
    head,
    ...incidents.toReversed().flatMap(({ startedAtMs, endedAtMs, failure, response, downtimes, impact }) => {
      const [start, end] = [startedAtMs, endedAtMs].map(timeText);
      const ago = `${formatAge(nowMs - Number(startedAtMs))} ago`;
      const when = endedAtMs === 0n
        ? `since ${start} UTC (${ago}), still going on`
        : `${start} to ${end.replace(start.slice(0, "YYYY-MM-DD ".length), "")} UTC (${ago})`;
      const names = downtimes.map(({ services }) => services.join(", "));
      const width = Math.max(...names.map(({ length }) => length));
      const rows = downtimes.map(({ text }, at) => `  ${names[at].padEnd(width)}  ${text}`);
      return [
        `  ${when}`,
        ...[failure, response, ...rows, impact].filter(Boolean).map((line) => `    ${line}`),
      ];
    }),
  ]);
}

/** Returns an incident as `--json` prints it. */
export function incidentJson(incident: Incident) {
  const { kind, services, node, startedAtMs, endedAtMs, count, outageMs, failure, response, impact } =
    incident;
  return {
    kind,
    services,
    node: node || undefined,
    startedAt: formatTime(startedAtMs),
    endedAt: endedAtMs === 0n ? null : formatTime(endedAtMs),
    count,
    outageMs: Number(outageMs),
    failure,
    response,
    downtimes: incident.downtimes.map(({ services, text }) => ({ services, text })),
    impact,
  };
}

function timeText(atMs: bigint): string {
  return formatTime(atMs).slice(0, "YYYY-MM-DDTHH:MM:SS".length).replace("T", " ");
}
