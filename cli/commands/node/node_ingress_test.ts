import assert from "node:assert/strict";
import type { MembersResponse } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { Io } from "../../io.ts";
import { ingressFlagsForNode } from "./node_ingress.ts";

const LISTING =
  "1: lo    inet 127.0.0.1/8 scope host lo\\ valid_lft forever 2: eth0    inet 10.0.0.2/24 brd 10.0.0.255";

Deno.test("node add passes on what the machine can use, and names the rest", async () => {
  const entry = ["10.0.0.100", "10.0.1.100", "command"].map((subject) => ({ subject }));
  const members = [
    { status: "alive" as const, entry },
    { status: "failed" as const, entry: [{ subject: "10.0.0.101" }] },
  ];
  const cluster = fake<MembersResponse>({ members, entryCommand: "/etc/entry" });
  for (const hasFile of [true, false]) {
    let warnings = "";
    const flags = await ingressFlagsForNode(cluster, {
      login: {
        run: (script) => Promise.resolve(script.startsWith("test") ? hasFile ? "present" : "" : LISTING),
      },
      io: fake<Io>({ err: (text) => Promise.resolve(void (warnings += text)) }),
    });
    assert.deepEqual(flags, [
      "--floating-address",
      "10.0.0.100",
      ...hasFile ? ["--entry-command", "/etc/entry"] : [],
    ]);
    assert.match(warnings, /^warning: .* 10.0.1.100: it is in no network of this machine \(10.0.0.2\/24\)\n/);
    assert.equal(warnings.includes("has no /etc/entry"), !hasFile);
  }
});
