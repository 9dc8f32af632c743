import assert from "node:assert/strict";
import type { LiveAgent } from "../support/live_agent.ts";

/** A command that must fail, with the expected error. */
export interface Refusal {
  args: readonly string[];
  /** 1: the operation failed; 2: usage error. */
  code: 1 | 2;
  /** Matches the only line of standard error. */
  err: RegExp;
  /** Matches the lines of a plan that come before that line. */
  plan?: RegExp;
  /** Checks the standard output; absent means that it must be empty. */
  out?: (text: string) => void;
}

/** Number of concurrent commands; each is a process. */
const AT_ONCE = 4;

/**
 * Runs the commands on an agent's node. Each must fail with its exit code and one line, without changing
 * `facts`.
 */
export async function refuses(
  agent: LiveAgent,
  refusals: readonly Refusal[],
  facts: () => Promise<unknown>,
): Promise<void> {
  const before = await facts();
  for (let i = 0; i < refusals.length; i += AT_ONCE) {
    await Promise.all(
      refusals.slice(i, i + AT_ONCE).map(async ({ args, code, err, plan = /^/, out }) => {
        const outcome = await agent.cli(args);
        const what = `hypercore ${args.map((word) => word.slice(0, 60)).join(" ")}`;
        assert.equal(outcome.code, code, `${what}: ${outcome.err}`);
        assert.match(outcome.err, plan, `${what}: ${outcome.err}`);
        const error = outcome.err.replace(plan, "");
        assert.match(error, /^hypercore: [^\n]+\n$/, `${what}: ${outcome.err}`);
        assert.match(error, err, `${what}: ${outcome.err}`);
        if (out === undefined) assert.equal(outcome.out, "", what);
        else out(outcome.out);
      }),
    );
  }
  assert.deepEqual(await facts(), before);
}
