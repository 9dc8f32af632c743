import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { ImageRecordSchema } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import { RequestRecordSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { RegisterValueSchema } from "../../../proto/gen/hypercore/v1/register_pb.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import type { SharedRecords } from "../../rpc/scope.ts";
import { ScopeShares } from "./scope_shares.ts";

const BYTES = 500_000;
const FILLER = "x".repeat(BYTES);

/** Each function returns the nth large record of the application `owner`. */
const RECORDS: Partial<Record<SharedRecords, (owner: string, n: number) => [RecordKey, Uint8Array]>> = {
  contents: (owner, n) => [`content/${owner}/${n}`, new Uint8Array(BYTES)],
  details: (owner, n) => [`app-folders/${owner}${n}`, new Uint8Array(BYTES)],
  secrets: (owner, n) => [`secret/${owner}_${n}`, new Uint8Array(BYTES)],
  volumes: (owner, n) => [
    `volume/${n}`,
    toBinary(RegisterValueSchema, create(RegisterValueSchema, { name: `${owner}_data`, holderName: FILLER })),
  ],
  requests: (name, n) => [
    `request/node/${n}`,
    toBinary(RequestRecordSchema, create(RequestRecordSchema, { request: { name }, url: FILLER })),
  ],
  images: (owner, n) => [
    `image/${n}`,
    toBinary(
      ImageRecordSchema,
      create(ImageRecordSchema, { name: `hypercore.internal/${owner}/web`, nodeName: FILLER }),
    ),
  ],
};

Deno.test("each scope gets a quarter of the records that the others have left", async () => {
  for (const [group, recordOf] of Object.entries(RECORDS)) {
    const records = await memoryStore(), shares = new ScopeShares(records);
    let total = 0;
    const fill = async (tenant: string) => {
      const addition = { scope: `${tenant}-*`, added: { size: 1, bytes: BYTES }, action: "add" };
      const before = total;
      while (shares.lack(group as SharedRecords, addition).bytes === 0) {
        await records.put(...recordOf(`${tenant}-shop`, total++));
      }
      assert.throws(() => shares.require(group as SharedRecords, addition), /has no room for more/);
      shares.require(group as SharedRecords, { ...addition, added: { size: 0, bytes: -1 } });
      return total - before;
    };
    assert.equal(await fill("acme"), ["contents", "requests"].includes(group) ? 33 : 16, group);
    if (group === "secrets") assert.equal(await fill("other"), 12);
    else {
      shares.require(group as SharedRecords, {
        scope: "other",
        added: { size: 1, bytes: BYTES },
        action: "add",
      });
    }
  }
});
