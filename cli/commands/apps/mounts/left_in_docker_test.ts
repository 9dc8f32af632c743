import assert from "node:assert/strict";
import { create, type DescService } from "@bufbuild/protobuf";
import { createClient, createRouterTransport } from "@connectrpc/connect";
import { ApplicationSchema, GetFoldersResponseSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { fake } from "../../../../tests/support/fake.ts";
import { TOKEN_FILE } from "../../../client/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { rejectVolumesLeftInDocker } from "./left_in_docker.ts";

/**
 * Plans `up` for a project whose migration on n1 has left the volume `shop_mail` in Docker, at `path`. The
 * command calls the agent `nodeId`, and runs on that node unless `api` is given.
 */
function up(
  { source = "shop_mail", volumes = [], fromDocker, nodeId = "2", api, path = "/docker/shop_mail/_data" }: {
    source?: string;
    volumes?: { name: string; node: string }[];
    fromDocker?: false;
    nodeId?: string;
    api?: string;
    path?: string;
  },
): Promise<void> {
  const dockerMigration = { node: "n1", nodeId: "1", leftVolumes: { shop_mail: path } };
  const services = [{ name: "mail", template: { mounts: [{ type: "volume" as const, source }] } }];
  const transport = createRouterTransport((router) =>
    router.service(VolumeService, { list: () => ({ volumes }) })
  );
  const deployment = fake<Deployment>({
    known: create(GetFoldersResponseSchema, { nodeId, folders: { dockerMigration } }),
    options: { fromDocker, api, grpcBindAddr: "127.0.0.1:8000", dataDir: "/data" },
    io: { readTextFile: (file: string) => file.endsWith(TOKEN_FILE) ? "token" : "", isLocked: () => true },
    action: 'Cannot deploy "shop"',
    api: {
      client: <T extends DescService>(service: T) => createClient(service, transport),
      failure: () => assert.fail,
    },
  });
  return rejectVolumesLeftInDocker(create(ApplicationSchema, { services }).services, deployment);
}

Deno.test("up on another node does not start a service whose data stayed in Docker", async () => {
  await assert.rejects(up({}), /hypercore volume import shop_mail" as root on n1/);
  await up({ volumes: [{ name: "shop_mail", node: "n1" }] });
  await up({ fromDocker: false });
  await up({ source: "shop_new" });
});

Deno.test("only a command on Docker's own node can tell that the data was deleted", async () => {
  await up({ nodeId: "1" });
  await assert.rejects(up({ nodeId: "1", path: "/" }), /Docker on n1 has data for shop_mail/);
  await assert.rejects(up({ nodeId: "1", api: "ssh://n1" }), /Docker on n1 has data for shop_mail/);
});
