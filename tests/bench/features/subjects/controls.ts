/** Peers for questions that Docker cannot answer: the same interface's cheapest question. */

import { control, type Peer } from "../row.ts";

const NAMES_NODE = "has n1";

export const CHEAPEST_COMMAND: Peer = control("`node list`", { run: "cli node list", check: NAMES_NODE });

export const CHEAPEST_CALL: Peer = control("`Members`", {
  run: "api ClusterAdminService/Members",
  check: NAMES_NODE,
});

export const CHEAPEST_DASHBOARD_CALL: Peer = control("`ListIncidents`", {
  run: "dashboard HistoryService/ListIncidents",
  check: "has '^\\{'",
});
