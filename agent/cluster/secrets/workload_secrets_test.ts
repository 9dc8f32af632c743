import assert from "node:assert/strict";
import { memoryStore } from "../records/testing.ts";
import { MAX_SECRET_ENV_BYTES, WorkloadSecrets } from "./workload_secrets.ts";

Deno.test("rule 8: only text of limited size becomes an environment variable, and errors do not show it", async () => {
  const records = await memoryStore();
  const secrets = new WorkloadSecrets();
  const open = (name: string) => secrets.open({ files: [], secretEnv: { KEY: name } });
  // A workload that restarts with the agent waits for the records.
  const early = open("text");
  await records.put("secret/text", new TextEncoder().encode("välue\n"), { isSecret: true });
  secrets.join(records);
  assert.deepEqual((await early).env, ["KEY=välue\n"]);

  const values = {
    "binary": [new Uint8Array([0x68, 0xff]), /not UTF-8 text/],
    "nul": [new Uint8Array([0x68, 0]), /a NUL character/],
    "large": [new Uint8Array(MAX_SECRET_ENV_BYTES + 1).fill(0x68), /more than 130560 bytes/],
  } as const;
  for (const [name, [value, reason]] of Object.entries(values)) {
    await records.put(`secret/${name}`, value, { isSecret: true });
    await assert.rejects(open(name), (error: Error) => {
      assert.match(error.message, reason);
      assert.ok(error.message.startsWith(`Cannot set variable "KEY" to secret "${name}": `));
      return true;
    });
  }
  const aborted = AbortSignal.abort(new Error("stopped"));
  await assert.rejects(secrets.check({ files: [], secretEnv: { KEY: "none" } }, aborted), /stopped/);
  const arriving = open("late");
  await records.put("secret/late", new TextEncoder().encode("x"), { isSecret: true });
  assert.deepEqual((await arriving).env, ["KEY=x"]);
});
