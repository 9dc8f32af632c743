import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { against } from "../../testing/against.ts";

const IN_SYNC = [{ node: "n1", state: "in sync" as const }, { node: "n2", state: "in sync" as const }];
const VOLUME = {
  name: "wiki.srv.wiki--node",
  folder: "/srv/wiki",
  node: "n1",
  wantedCopies: 2,
  copies: IN_SYNC,
};

/** Runs the command without patience against a healthy cluster of three nodes with some changes. */
function check(
  { down = [] as object[], volume = {}, state = {}, getRebootState = undefined as undefined | (() => never) },
) {
  const members = ["n1", "n2", "n3"].map((name) => ({
    name,
    status: "alive" as const,
    kind: "hypercore" as const,
    verified: true,
  }));
  return against({
    admin: { members: () => ({ members }) },
    volumes: { list: () => ({ volumes: [{ ...VOLUME, ...volume }] }) },
    loss: {
      getOutage: () => ({ nodes: down }),
      getRebootState: getRebootState ?? (() => ({ liveMemberCount: 3, memberCount: 3, ...state })),
    },
  }, ["check", "--safe-to-reboot", "--timeout", "0s"]);
}

function failing(code: Code): () => never {
  return () => {
    throw new ConnectError("not now", code);
  };
}

Deno.test("check --safe-to-reboot names what it has waited for in vain", async () => {
  const unsynced = "not all copies of /srv/wiki are in sync";
  const cases: [Parameters<typeof check>[0], string][] = [
    [{ down: [{ name: "n3" }] }, "node n3 is unreachable"],
    [{ state: { liveMemberCount: 2 } }, "only 2 of 3 nodes are reachable"],
    [{ state: { liveMemberCount: 2, memberCount: 2 } }, "a cluster of fewer than 3 nodes loses its majority"],
    [{ volume: { copies: [IN_SYNC[0], { node: "n2", state: "catching up" }] } }, unsynced],
    [{ volume: { copies: [] } }, unsynced],
    [{ volume: { wantedCopies: 3, minCopies: 2 } }, "a copy of /srv/wiki is missing"],
    [
      { state: { failbacks: [{ application: "wiki", node: "n1", dueAtMs: 1 }] } },
      '"wiki" has not yet failed back to n1',
    ],
    [{ getRebootState: failing(Code.Unavailable) }, "the agent at 127.0.0.1"],
  ];
  for (const [changes, blocker] of cases) {
    const { code, out } = await check(changes);
    assert(out.startsWith(`It is not safe to reboot a node:\n  ${blocker}`), out);
    assert.equal(code, 1);
  }
});

Deno.test("check --safe-to-reboot does not take an older agent's silence for consent", async () => {
  assert.equal((await check({ getRebootState: failing(Code.Unimplemented) })).code, 3);
});
