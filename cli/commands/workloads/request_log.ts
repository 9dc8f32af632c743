import type { LoggedRequest } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { formatTable, formatTime } from "../../output/mod.ts";

/** The columns of `logs --requests`, by title. */
const COLUMNS: Record<string, (request: LoggedRequest) => string> = {
  TIME: ({ atMs }) => formatTime(atMs),
  STATUS: ({ status }) => String(status),
  DURATION: ({ durationMs }) => `${durationMs} ms`,
  WAITED: ({ waitedMs }) => `${waitedMs} ms`,
  REPLICA: ({ name }) => name,
  VIA: ({ node }) => node,
  REQUEST: ({ method, host, path }) => `${method} ${host}${path}`,
  ID: ({ id }) => id,
  CAUSE: ({ cause }) => cause,
};

/** Formats failed and slow requests as a table, or as one JSON object per line. */
export function formatRequests(requests: readonly LoggedRequest[], { json }: { json?: true }): string {
  if (json) {
    return requests.map(({ $typeName: _type, applicationId: _id, atMs, ...fields }) =>
      `${JSON.stringify({ at: formatTime(atMs), ...fields })}\n`
    ).join("");
  }
  const rows = requests.map((request) => Object.values(COLUMNS).map((text) => text(request)));
  return rows.length === 0 ? "" : formatTable(Object.keys(COLUMNS), rows);
}
