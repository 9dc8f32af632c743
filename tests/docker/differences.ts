import { normalize } from "node:path";
import { isWithin } from "../../runtime/lib/paths.ts";
import type { Service, Step } from "./scenario.ts";

/** A fact with its two values; `absent` if one side does not have it. */
export interface Difference {
  service: string;
  fact: string;
  docker: string;
  hypercore: string;
}

/** A deliberate difference from Docker. */
interface KnownDifference {
  /** Words that `deploy` must print, and with which a row of the table in docs/reference/compose.md begins. */
  note: string;
  /** `steps` are those taken so far. */
  covers(difference: Difference, steps: readonly Step[]): boolean;
}

/** Bits of MKNOD, AUDIT_WRITE and SETFCAP. */
const LACKING = 0xa800_0000n;

export const KNOWN_DIFFERENCES: readonly KnownDifference[] = [{
  note: "setuid programs such as sudo have no effect",
  covers: ({ service, fact, docker }, steps) =>
    fact === "setuid programs" && docker === "work" && !has(steps, service, /security_opt|privileged/),
}, {
  note: "root lacks MKNOD, AUDIT_WRITE and SETFCAP",
  covers: ({ fact, docker, hypercore }) =>
    fact === "capabilities" && docker !== "all" &&
    hypercore === `0x${(BigInt(docker) & ~LACKING).toString(16)}`,
}, {
  note: "users other than root get the capabilities of cap_add too",
  covers: ({ service, fact, docker }, steps) =>
    fact === "capabilities" && docker === "0x0" && has(steps, service, /cap_add/),
}, {
  note: "may use up to half of the node's memory",
  covers: ({ fact, docker }) => fact === "memory limit" && docker === "none",
}, {
  note: "processes are limited to a share of the node's",
  covers: ({ fact, docker }) => fact === "process limit" && docker === "none",
}, {
  note: "a variable without a value keeps the image's value",
  covers: ({ fact, docker, hypercore }) =>
    fact === "environment" && hypercore.replace("OF_IMAGE=1 | ", "") === docker,
}, {
  note: "anonymous volumes are used again after down",
  covers: ({ fact }, steps) =>
    fact.startsWith("data /declared/") &&
    steps.findLast(({ command }) => command?.startsWith("down"))?.command === "down",
}, {
  note: "files of the project are uploaded as copies",
  covers({ service, fact, docker, hypercore }, steps) {
    const mounts = `${keysOf(steps, service).volumes}`.replaceAll("$NODE", "../node").split(",");
    const sources = mounts.filter((mount) => mount.endsWith(":ro")).map((mount) =>
      normalize(mount.split(":")[0])
    );
    const editsCopy = ({ files = {} }: Step) =>
      Object.keys(files).some((path) => sources.some((source) => isWithin(path, source)));
    if (fact === "process") return hypercore === "new" && editsCopy(steps.at(-1)!);
    // Each such replacement has noted its start.
    return fact.startsWith("data ") &&
      hypercore === docker + "\nstart".repeat(steps.slice(1).filter(editsCopy).length);
  },
}];

/** Returns a service's part of the latest Compose file. */
function keysOf(steps: readonly Step[], service: string): Service {
  return steps.findLast(({ compose }) => compose)?.compose?.services[service.replaceAll("+", "")] ?? {};
}

function has(steps: readonly Step[], service: string, key: RegExp): boolean {
  return Object.keys(keysOf(steps, service)).some((each) => key.test(each));
}
