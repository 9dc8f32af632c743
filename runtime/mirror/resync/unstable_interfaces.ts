import { reasonOf } from "../../lib/errors.ts";
import { runCommand } from "../../lib/command.ts";

/**
 * The QMP interfaces that `copy_job.ts` uses although QEMU marks them as unstable, so that any release may
 * change them without notice. Each entry is a command, followed by the path to one of its arguments or
 * results.
 */
const UNSTABLE = [
  "x-blockdev-change parent",
  "x-blockdev-change child",
  "x-blockdev-change node",
  "x-debug-query-block-graph nodes id",
  "x-debug-query-block-graph nodes name",
  "x-debug-query-block-graph edges parent",
  "x-debug-query-block-graph edges child",
  "x-debug-query-block-graph edges name",
  "blockdev-backup x-perf max-workers",
  "blockdev-backup x-perf max-chunk",
];
const TIMEOUT_MS = 30_000;
/**
 * Shell script that runs `$0` with its output redirected to a file in memory, and then prints that file. At
 * `quit`, QEMU 7.2 drops any output that has not fitted into a pipe; see tools/upstream-bugs/qemu-quit-cuts-response.sh.
 */
const THROUGH_FILE = /* sh */ `file=$(mktemp -p /dev/shm) || exec "$0" "$@"
"$0" "$@" >"$file"; code=$?
cat "$file"; rm "$file"; exit "$code"`;

/** A command or a type in the QMP schema; see `SchemaInfo` in QEMU's qapi/introspect.json. */
interface SchemaEntry {
  name: string;
  "arg-type"?: string;
  "ret-type"?: string;
  "element-type"?: string;
  members?: { name: string; type: string }[];
}

/**
 * Returns the reason why resyncs would fail with this qemu-storage-daemon, or undefined if its QMP schema has
 * everything that they need. The check runs ahead of time, because months can pass between an upgrade of QEMU
 * and the next resync. A node that fails it keeps its copies, because only a primary needs these interfaces.
 */
export async function checkInterfaces(program: string): Promise<string | undefined> {
  try {
    const schema = await readSchema(program);
    const missing = new Set(UNSTABLE.flatMap((path) => missingPart(schema, path.split(" ")) ?? []));
    if (missing.size === 0) return undefined;
    return `its QEMU lacks ${[...missing].join(", ")}, so mirrors cannot resync from this node`;
  } catch (error) {
    return `the features of its QEMU cannot be listed (${reasonOf(error)})`;
  }
}

async function readSchema(program: string): Promise<Map<string, SchemaEntry>> {
  const commands = ["qmp_capabilities", "query-qmp-schema", "quit"];
  const { code, stdout, stderr } = await runCommand({
    program: "sh",
    args: ["-c", THROUGH_FILE, program, "--chardev", "stdio,id=qmp", "--monitor", "chardev=qmp"],
    stdin: commands.map((execute) => `${JSON.stringify({ execute })}\n`).join(""),
    timeoutMs: TIMEOUT_MS,
  });
  const entries: SchemaEntry[] | undefined = stdout.split("\n").filter((line) => line.startsWith("{"))
    .map((line) => JSON.parse(line).return).find(Array.isArray);
  if (entries === undefined) throw new Error(stderr.trim() || `it exited with code ${code}`);
  return new Map(entries.map((entry) => [entry.name, entry]));
}

/**
 * Looks up a QMP command and the path to one of its arguments or results in QEMU's schema. Returns the path
 * up to and including the first name that is missing, or undefined if all exist.
 */
function missingPart(schema: ReadonlyMap<string, SchemaEntry>, path: readonly string[]): string | undefined {
  const membersOf = (type = "") => schema.get(schema.get(type)?.["element-type"] ?? type)?.members ?? [];
  const command = schema.get(path[0]);
  if (command === undefined) return path[0];
  let members = [...membersOf(command["arg-type"]), ...membersOf(command["ret-type"])];
  for (let i = 1; i < path.length; i++) {
    const member = members.find(({ name }) => name === path[i]);
    if (member === undefined) return path.slice(0, i + 1).join(".");
    members = membersOf(member.type);
  }
}
