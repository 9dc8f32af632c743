import assert from "node:assert/strict";
import { errorOf, readFiles } from "../../../../compose/testing.ts";
import type { DockerNetwork, DockerVolume } from "../../../apps/docker_engine/engine.ts";
import { dockerVolume } from "../../../apps/docker_engine/testing.ts";
import { externalProblem } from "./externals.ts";

const IN_NETWORK = "services: {web: {image: web, networks: [edge], environment: [TRUSTED=172.30.0.0/16]}}\n";
const WITH_VOLUME = 'services: {web: {image: web, volumes: ["share:/data"]}}\n';

async function problemOf(
  compose: string,
  { network, volume }: { network?: Partial<DockerNetwork>; volume?: Partial<DockerVolume> },
) {
  const { application } = await readFiles({ "compose.yaml": compose });
  const plain = {
    Name: "Edge",
    Driver: "bridge",
    Internal: false,
    IPAM: { Config: null },
    Labels: null,
    Options: null,
  };
  return externalProblem(application, {
    project: { name: "shop", containers: [], volumes: [] },
    docker: { containers: [], volumes: [dockerVolume("share", volume)] },
    networks: [{ ...plain, ...network }, { ...plain, Name: "unused", Driver: "macvlan" }],
  }) ?? "";
}

/** Returns the remedy with which a file is rejected. */
async function remedyOf(compose: string): Promise<string> {
  return (await errorOf(compose)).split("; ").at(-1)!;
}

const EXTERNAL_NETWORK = `${IN_NETWORK}networks: {edge: {external: true, name: Edge}}`;

Deno.test("an external network is rejected for what rejects one in the file", async () => {
  const isolation = { "com.docker.network.bridge.enable_icc": "false" };
  const binding = { "com.docker.network.bridge.host_binding_ipv4": "127.0.0.1" };
  const rows: [inFile: object, inDocker: Partial<DockerNetwork>][] = [
    [{ driver: "macvlan" }, { Driver: "macvlan" }],
    [{ driver_opts: isolation }, { Options: isolation }],
    [{ driver_opts: binding }, { Options: binding }],
    [
      { ipam: { config: [{ subnet: "172.30.0.0/16" }] } },
      { IPAM: { Config: [{ Subnet: "172.30.0.0/16" }] } },
    ],
  ];
  for (const [inFile, network] of rows) {
    const problem = await problemOf(EXTERNAL_NETWORK, { network });
    assert.match(problem, /^the external network Edge/);
    assert.ok(
      problem.includes(await remedyOf(`${IN_NETWORK}networks: {edge: ${JSON.stringify(inFile)}}`)),
      problem,
    );
  }
});

Deno.test("an ordinary external network, and the placeholder of one, are accepted", async () => {
  const ordinary = {
    Options: { "com.docker.network.driver.mtu": "1400" },
    IPAM: { Config: [{ Subnet: "172.31.0.0/16" }] },
  };
  for (const network of [ordinary, { Driver: "null", ConfigOnly: true }]) {
    assert.equal(await problemOf(EXTERNAL_NETWORK, { network }), "");
  }
});

Deno.test("a service in an internal external network gets no access to the outside", async () => {
  const network = { Name: "edge", Internal: true };
  const files = (keys: string) => `${IN_NETWORK}networks: {edge: {${keys}}}`;
  assert.match(await problemOf(files("external: true"), { network }), /add "internal: true"/);
  assert.equal(await problemOf(files("external: true, internal: true"), { network }), "");
  assert.equal(
    await problemOf(files("external: true").replace("[edge]", "[edge, default]"), { network }),
    "",
  );
});

Deno.test("an external volume with driver options is rejected, without its password", async () => {
  const problem = (Options: DockerVolume["Options"]) =>
    problemOf(`${WITH_VOLUME}volumes: {share: {external: true}}`, { volume: { Options } });
  for (const type of ["ext4", "ceph"]) {
    const text = await problem({ type, o: "password=secret", device: "nas" });
    assert.ok(
      text.endsWith(await remedyOf(`${WITH_VOLUME}volumes: {share: {driver_opts: {type: ${type}}}}`)),
      text,
    );
    assert.doesNotMatch(text, /secret/);
  }
  assert.match(
    await problem({ type: "none", o: "bind", device: "/srv/media" }),
    /bind mount of \/srv\/media/,
  );
  assert.match(await problem({ type: "tmpfs", device: "tmpfs" }), /is a tmpfs/);
  assert.equal(await problem(null), "");
});
