import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ServiceSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { withBackups } from "./backup_policies.ts";
import { tiedGroups } from "./service_groups.ts";

function service(name: string, source: string, restoreAfterSeconds?: number) {
  const mounts = [{ type: "volume", source }];
  const backup = restoreAfterSeconds === undefined ? undefined : { restoreAfterSeconds };
  return create(ServiceSchema, { name, template: { mounts }, declaredBackup: backup });
}

Deno.test("all services of a group fail over after the same time, or none", () => {
  const services = [
    service("php", "html", 600),
    service("nginx", "html"),
    service("cron", "html", 60),
    service("db", "db"),
  ];
  const delays = () =>
    withBackups(services, undefined).map(({ template }) => template!.backup?.restoreAfterSeconds);
  assert.deepEqual([delays(), tiedGroups(services)], [[60, 60, 60, undefined], []]);
  const { mounts } = services[1].template!;
  mounts.push({ ...mounts[0], type: "bind", source: "/srv/logs" });
  assert.deepEqual(delays(), [0, 0, 0, undefined]);
  assert.match(tiedGroups(services).join(), /^the folder of nginx also keeps php and cron from moving/);
});
