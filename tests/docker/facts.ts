import { openFilesLimit } from "../../runtime/oci/spec.ts";

/** Values by the name of what was observed, such as `user` or `data /seed/file`. None depends on the machine. */
export type Facts = Record<string, string>;

const OWN_LIMITS = Deno.readTextFileSync("/proc/self/limits");

/** Bit of CAP_SYS_MODULE. Only privileged containers have it, and their other capabilities are those of the machine. */
const SYS_MODULE = 1n << 16n;

/** Converts a report of probe.sh to facts. */
export function factsOf(report: string): Facts {
  const sections = report.split("\x1e").slice(1).map((section) => {
    const [name, ...lines] = section.split("\n");
    return [name, lines.join("\n").trimEnd()];
  });
  const { environ, status, ulimits, hostname, ...others }: Facts = Object.fromEntries(sections);
  const variables = environ.split("\0").filter((entry) => entry !== "" && !entry.startsWith("PROBE_"));
  return {
    ...Object.fromEntries(Object.entries(others).map(([name, value]) => [name, neutral(name, value)])),
    ...statusFacts(status),
    environment: variables.map((entry) => entry === `HOSTNAME=${hostname}` ? "HOSTNAME" : entry).sort()
      .join(" | "),
    // Scenarios choose only names that begin like this.
    hostname: hostname.startsWith("chosen")
      ? hostname
      : hostname === Deno.hostname()
      ? "the node's"
      : "generated",
    "open files": /^Max open files +(\d+) +(\d+)/m.exec(ulimits)!.slice(1)
      .map((limit) => Number(limit) >= openFilesLimit(OWN_LIMITS) - 1 ? "the node's" : limit).join(", "),
  };
}

/** Returns the facts in `/proc/PID/status`. */
function statusFacts(status: string): Facts {
  const field = (name: string) => new RegExp(`^${name}:(.*)`, "m").exec(status)![1].trim().split(/\s+/);
  const capabilities = BigInt(`0x${field("CapEff")}`);
  return {
    user: `${field("Uid")[0]}:${field("Gid")[0]} in ${[...new Set(field("Groups"))]}`,
    umask: field("Umask")[0],
    capabilities: capabilities & SYS_MODULE ? "all" : `0x${capabilities.toString(16)}`,
    "setuid programs": field("NoNewPrivs")[0] === "1" ? "without effect" : "work",
  };
}

/** Removes from a value what depends on the machine: its version of cgroups, and its file systems. */
function neutral(name: string, value: string): string {
  if (/ (limit|quota)$/.test(name)) return /^(max|-1|\d{19})$/.test(value) ? "none" : value;
  if (!name.startsWith("mount ")) return value;
  if (value === "") return "none";
  const [, path, type, options] = value.split(" ");
  // Any other mount can be on a tmpfs too, if the machine's folder is.
  if (!/^\/(dev\/shm|ram)/.test(path)) return options.slice(0, 2);
  return `${type} ${
    options.split(",").filter((option) => /^(r[ow]|no(exec|suid|dev)|size=.*)$/.test(option))
  }`;
}
