import assert from "node:assert/strict";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { memoryIdentity } from "../../trust/beacon/testing.ts";
import { request } from "../../workloads/testing.ts";
import { LocalNode, type LocalNodeOptions } from "./local_node.ts";
import { checkReplacement } from "./replacement_check.ts";

type Context = Parameters<typeof checkReplacement>[0];

const N1 = { nodeId: "n1", identity: memoryIdentity(), log: silentLog };
const REPLACEMENT = { id: "00000000000a", request: request(), signal: new AbortController().signal };

Deno.test("a node's refusal keeps its replica running, and its silence does not end the rollout", async () => {
  const check = (code: RuntimeError["code"]) => {
    const standBy = () => Promise.reject(new RuntimeError(code, "no"));
    const context = fake<Context>({ ...N1, network: { peer: () => ({ standBy }) } });
    return checkReplacement(context, { ...REPLACEMENT, to: "n2" });
  };
  await assert.rejects(check("precondition"), { code: "precondition" });
  await check("timeout");
});

Deno.test("required signatures are fetched before the old replica stops, if possible", async () => {
  const rules = [{}], fetched: unknown[] = [];
  const local = new LocalNode(fake<LocalNodeOptions>({
    durable: { isCordoned: false },
    manager: { checkNode: () => Promise.resolve(), requiredSignatures: () => Promise.resolve(rules) },
    images: {
      ensure(_ref, { signatures }) {
        fetched.push(signatures);
        return Promise.reject(new RuntimeError("precondition", "the registry has none"));
      },
    },
  }));
  await checkReplacement(fake<Context>({ ...N1, local }), { ...REPLACEMENT, to: "n1" });
  assert.deepEqual(fetched, [rules]);
});
