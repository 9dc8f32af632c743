import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { PreviewRequestSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { Allowlist } from "../../../runtime/access/allowlist.ts";
import { fake } from "../../../tests/support/fake.ts";
import { NodeDevices } from "../../workloads/admission.ts";
import { request, startManager } from "../../workloads/testing.ts";
import { Eligibility, type EligibilityOptions } from "./eligibility.ts";

Deno.test("a node is eligible only with the devices, files and capacity for a whole group", async () => {
  const devices = new NodeDevices({ allowlist: fake<Allowlist>({ refused: (wanted) => [...wanted] }) });
  await using mirror = (await startManager({ devices })).manager;
  const eligibility = new Eligibility(fake<EligibilityOptions>({
    nodeId: "holder",
    manager: { findSources: (paths) => Promise.resolve(paths.filter((path) => path !== "/srv/empty")) },
    network: {
      peer: () => ({
        preview: (question) => mirror.preview(create(PreviewRequestSchema, question)),
        findSources: () => Promise.resolve({ paths: ["/srv/copied"] }),
      }),
    },
  }));
  const asked = { nodeId: "mirror", signal: new AbortController().signal };
  const verdict = async (...members: Parameters<typeof request>[0][]) =>
    (await eligibility.ofGroup(members.map((each) => request(each)), asked)).refusal ?? "fit";
  const mounting = (source: string) => ({
    mounts: [{ type: "bind" as const, source, target: "/files", createSource: true }],
  });

  assert.equal(await verdict(mounting("/srv/copied"), mounting("/srv/empty"), { cores: 5 }), "fit");
  assert.equal(await verdict({}, mounting("/srv/media")), "it has no files at /srv/media");
  assert.match(await verdict({}, { devices: ["/dev/dri"] }), /Cannot use device "\/dev\/dri"/);
  assert.match(await verdict({ cores: 5 }, { cores: 5 }), /no capacity for all services/);
});
