import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ServiceSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { joinProblem, tiedGroups, withBackups } from "./service_groups.ts";
import { slotId } from "../../../runtime/volumes/generated_names.ts";

function service(name: string, source: string, everySeconds?: number) {
  const mounts = [{ type: "volume" as const, source }];
  const backup = everySeconds === undefined ? undefined : { everySeconds };
  return create(ServiceSchema, { name, template: { mounts }, declaredBackup: backup });
}

Deno.test("services of a group share the shortest backup interval, and a directory pins all", () => {
  const services = [
    service("php", "html", 600),
    service("nginx", "html"),
    service("cron", "html", 60),
    service("db", "db"),
  ];
  const intervals = () =>
    withBackups(services, undefined).map(({ template }) => template.backup?.everySeconds);
  assert.deepEqual([intervals(), tiedGroups(services)], [[60, 60, 60, undefined], []]);
  const { mounts } = services[1].template;
  mounts.push({ ...mounts[0], type: "bind", source: "/srv/logs" });
  assert.match(tiedGroups(services).join(), /^the bind mount of nginx also keeps php and cron from moving/);
});

Deno.test("services are not joined while a volume of an image is on another node", () => {
  const before = [service("php", "html"), create(ServiceSchema, { name: "db", template: {}, replicas: 2 })];
  const slots = [1, 2].map((slot) => slotId({ application: "shop", service: "db", slot }));
  const problemOf = (services: typeof before, nodes: string[]) =>
    joinProblem(services, {
      application: "shop",
      before,
      nodesOf: (volume) => [volume === "html" ? "n1" : nodes[Number(volume.at(-1))]],
      declaredBy: (id) => slots.includes(id) ? [`slot${slots.indexOf(id)}`] : [],
    });
  const joined = [before[0], service("db", "html")];
  assert.equal(problemOf(before, ["n2", "n3"]), undefined);
  assert.equal(problemOf(joined, ["n1", "n3"]), undefined);
  assert.match(problemOf(joined, ["n2", "n1"])!, /"slot0" on node "n2" .* move shop\/db\.1 --to n1"/);
});
