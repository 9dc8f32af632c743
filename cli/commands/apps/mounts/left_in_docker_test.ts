import assert from "node:assert/strict";
import { create, type DescService } from "@bufbuild/protobuf";
import { createClient, createRouterTransport } from "@connectrpc/connect";
import { ApplicationSchema, GetFoldersResponseSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { fake } from "../../../../tests/support/fake.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { rejectVolumesLeftInDocker } from "./left_in_docker.ts";

/** Plans `up` on n2 for a project whose migration on n1 has left the volume `shop_mail` in Docker. */
function upOnOtherNode(
  { source = "shop_mail", volumes = [], fromDocker }: {
    source?: string;
    volumes?: { name: string; node: string }[];
    fromDocker?: false;
  },
): Promise<void> {
  const dockerMigration = { node: "n1", nodeId: "1", leftVolumes: { shop_mail: "/docker/shop_mail/_data" } };
  const services = [{ name: "mail", template: { mounts: [{ type: "volume", source }] } }];
  const transport = createRouterTransport((router) =>
    router.service(VolumeService, { list: () => ({ volumes }) })
  );
  const deployment = fake<Deployment>({
    project: { application: create(ApplicationSchema, { name: "shop", services }) },
    known: create(GetFoldersResponseSchema, { nodeId: "2", folders: { dockerMigration } }),
    options: { fromDocker },
    action: 'Cannot deploy "shop"',
    api: {
      client: <T extends DescService>(service: T) => createClient(service, transport),
      failure: () => assert.fail,
    },
  });
  return rejectVolumesLeftInDocker(deployment, { hasAskedDocker: true });
}

Deno.test("up on another node does not start a service whose data stayed in Docker", async () => {
  await assert.rejects(upOnOtherNode({}), /hypercore volume import shop_mail" as root on n1/);
  await upOnOtherNode({ volumes: [{ name: "shop_mail", node: "n1" }] });
  await upOnOtherNode({ fromDocker: false });
  await upOnOtherNode({ source: "shop_new" });
});
