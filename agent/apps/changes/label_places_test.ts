import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ServiceSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type LabelPlacesOptions, withDeployedLabelPlaces } from "./label_places.ts";

type Labels = Record<string, string>;

const before = create(ServiceSchema, { template: { labels: { team: "a" } }, privateLabels: { key: "1" } });

/** Returns the labels of the template and the private labels that are stored for a client's service. */
function stored(
  labels: Labels,
  { privateLabels, ...options }: Partial<LabelPlacesOptions> & { privateLabels?: Labels } = {},
): Labels[] {
  const given = create(ServiceSchema, { template: { labels }, privateLabels });
  const service = withDeployedLabelPlaces(given, {
    before,
    isRecreated: false,
    ...options,
  });
  return [service.template.labels, service.privateLabels];
}

Deno.test("unchanged labels stay where the deployed service has them", () => {
  assert.deepEqual(stored({ team: "a", key: "1" }), [{ team: "a" }, { key: "1" }]);
  assert.deepEqual(stored({ key: "1" }, { privateLabels: { team: "a", long: "x" } }), [
    { team: "a" },
    { key: "1", long: "x" },
  ]);
});

Deno.test("a private label moves into the template when labels change, or on request", () => {
  assert.deepEqual(stored({ team: "a", key: "2" }), [{ team: "a", key: "2" }, {}]);
  assert.deepEqual(stored({ key: "1" }), [{ key: "1" }, {}]);
  assert.deepEqual(stored({ team: "a", key: "1" }, { isRecreated: true }), [{ team: "a", key: "1" }, {}]);
});
