import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { NodesStateResponseSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { Scope } from "../../rpc/scope.ts";
import { ownMetrics } from "./own_metrics.ts";

Deno.test("a scope gets the series of its applications, workloads, volumes and domains, and no others", () => {
  const workloads = [{ id: "acme-id", sourceRequest: { domains: ["acme.test"] } }];
  const listed = create(NodesStateResponseSchema, { states: [{ workloads }] });
  const scope = fake<Scope>({
    list: (all) => all,
    covers: (name) => name === "acme",
    owns: (name) => name === "acme_data",
  });
  const seriesOf = (name: string) =>
    `a{application="${name}",service="acme"} 1\nb{workload="${name}-id",outcome="ok"} 1\n` +
    `c{volume="${name}_data",copy="n2"} 1\nd{domain="${name}.test"} 1\n`;
  const text = `# TYPE a counter\n${seriesOf("other")}${seriesOf("acme")}e 1\nf{code="2xx"} 1\n`;
  assert.equal(ownMetrics(text, { scope, listed }), `# TYPE a counter\n${seriesOf("acme")}`);
});
