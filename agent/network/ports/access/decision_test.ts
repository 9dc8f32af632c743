import assert from "node:assert/strict";
import { Closure } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import { closedByAfter, DOCKER, mustClose } from "./decision.ts";

const { NONE, IPV6, ALL } = Closure;

function after(before: Record<string, Closure>, readings: Record<string, Closure>) {
  const isMember = (id: string) => id.startsWith("n");
  return closedByAfter([before], { readings: new Map(Object.entries(readings)), isMember });
}

Deno.test("only a node's own firewall withdraws its closure of a port", () => {
  assert.deepEqual(after({ n1: ALL }, { n2: NONE }), { n1: ALL });
  assert.deepEqual(after({ n1: ALL }, { n1: NONE, n2: NONE }), {});
  assert.deepEqual(after({ n1: ALL }, { n1: IPV6, n2: ALL }), { n1: IPV6, n2: ALL });
});

Deno.test("the closure of a former node stays until a member has it too", () => {
  assert.deepEqual(after({ gone: ALL }, { n1: NONE }), { gone: ALL });
  assert.deepEqual(after({ gone: ALL }, { n1: IPV6 }), { gone: ALL, n1: IPV6 });
  assert.deepEqual(after({ gone: ALL }, { n1: ALL }), { n1: ALL });
  assert.deepEqual(after({ gone: ALL, n1: ALL }, { n1: NONE }), {});
});

Deno.test("a port that Docker's rules closed does not depend on these rules", () => {
  assert.ok(mustClose({ closedBy: { [DOCKER]: ALL, n1: ALL } }, "n1"));
  assert.deepEqual(after({ [DOCKER]: ALL, n1: ALL }, { n1: NONE }), { [DOCKER]: ALL });
});

Deno.test("a node leaves a port to its firewall only if that closes it as widely", () => {
  const access = { closedBy: { n1: ALL, n2: IPV6 } };
  assert.deepEqual(["n1", "n2", "n3"].map((id) => mustClose(access, id)), [false, true, true]);
});
