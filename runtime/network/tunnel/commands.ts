import type { RunCommand } from "../../lib/command.ts";
import { RuntimeError } from "../../lib/errors.ts";
import { MAX_LISTING_BYTES } from "../nft.ts";

const TIMEOUT_MS = 30_000;

/**
 * Runs the programs that configure the tunnel. If a program fails, the methods throw `failed` with the last
 * line of its error output.
 */
export class Commands {
  constructor(private readonly run: RunCommand) {}

  /** Returns the output of a program. */
  async output([program, ...args]: readonly string[], stdin?: string): Promise<string> {
    const limits = { timeoutMs: TIMEOUT_MS, maxOutputBytes: MAX_LISTING_BYTES };
    const { code, stdout, stderr } = await this.run({ program, args, stdin, cwd: "/", ...limits });
    if (code === 0) return stdout;
    // A missing routing table counts as empty, because the kernel creates a table only with its first route.
    if (stderr.includes("FIB table does not exist")) return "";
    // Find the error message: the last line of text in stderr and stdout together. wireguard-go prints its
    // errors to stdout, after a banner.
    const lines = `${stderr}${stdout}`.split("\n").filter((line) => /^(?!Command failed)\w/.test(line));
    throw new RuntimeError("failed", `${program}: ${lines.at(-1) ?? `exit code ${code}`}`);
  }

  /**
   * Returns the parsed JSON output of an iproute2 command. `words` are the arguments, separated by spaces.
   */
  async list<T>(program: "ip" | "bridge", words: string): Promise<T[]> {
    return JSON.parse(await this.output([program, "-json", ...words.split(" ")]) || "[]");
  }

  /**
   * Runs iproute2 commands in one process, and continues after a failing command. Returns whether there were
   * any commands.
   */
  async batch(program: "ip" | "bridge", lines: readonly string[], ...flags: string[]): Promise<boolean> {
    if (lines.length > 0) {
      await this.output([program, ...flags, "-force", "-batch", "-"], `${lines.join("\n")}\n`);
    }
    return lines.length > 0;
  }
}

/**
 * Returns the commands that turn the `present` routes, neighbour entries or forwarding database entries into
 * the `wanted` ones. Both maps go from an entry's key to the remaining arguments of its command.
 */
export function changesOf(
  object: "route" | "neighbour" | "fdb",
  { present, wanted }: Record<"present" | "wanted", ReadonlyMap<string, string>>,
): string[] {
  return [
    ...wanted.entries().filter(([key, rest]) => present.get(key) !== rest)
      .map(([key, rest]) => `${object} replace ${key} ${rest}`),
    ...present.keys().filter((key) => !wanted.has(key)).map((key) => `${object} delete ${key}`),
  ];
}
