import { createHash } from "node:crypto";
import { seededRandom } from "../../gossip/random.ts";
import { MAX_SINGLE_SYNCS } from "../../runtime/lib/files.ts";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import { busyboxImage, ociLayoutTar, type TarEntry } from "../support/images.ts";
import { until } from "../support/until.ts";

/** Something that a command stores on a node, in numbered versions. */
export interface Write {
  /** Writes the input files of a version, and returns the command line that stores it. */
  prepare(agent: LiveAgent, version: number): Promise<string[]>;
  /** Returns what a container sees of it, or an error message. */
  read(agent: LiveAgent): Promise<string>;
  /** Returns the result of {@linkcode read} for an intact version. */
  expected(version: number): string;
}

export const BASE_IMAGE = "test/base:1";
const RUN = ["run", "--rm", "--cpu", "0.5", "--mem", "64"];
const PRINT_DATA = "cat /data/* | sha256sum";

/** The writes by their commands. They need {@linkcode loadBaseImage}. */
export const WRITES = {
  "image load": {
    prepare: (agent, version) => prepareLoad(agent, { name: "test/data:1", version }),
    read: (agent) => output(agent, [...RUN, "test/data:1", "sh", "-c", PRINT_DATA]),
    expected: dataHash,
  },
  "secret set": {
    async prepare(agent, version) {
      await Deno.writeTextFile(`${agent.dir}/secret`, `secret ${version}`);
      return ["secret", "set", "word", "--from-file", `${agent.dir}/secret`];
    },
    read: (agent) => output(agent, [...RUN, "--secret", "word", BASE_IMAGE, "cat", "/run/secrets/word"]),
    expected: (version) => `secret ${version}`,
  },
  // Each version has a file of its own, and a new volume that is filled from the image.
  "deploy": {
    async prepare(agent, version) {
      const web = {
        image: BASE_IMAGE,
        volumes: ["./version:/version:ro", `data${version}:/data`],
        healthcheck: { test: "true", interval: "1s" },
      };
      const compose = { services: { web }, volumes: { [`data${version}`]: {} } };
      await Deno.writeTextFile(`${agent.dir}/version`, `${version} `);
      await Deno.writeTextFile(`${agent.dir}/compose.yaml`, JSON.stringify(compose));
      return ["deploy", "--no-in-place", "-p", "shop", "-f", `${agent.dir}/compose.yaml`];
    },
    read: (agent) => output(agent, ["exec", "shop/web", "sh", "-c", `cat /version; ${PRINT_DATA}`]),
    expected: (version) => `${version} ${dataHash(0)}`,
  },
} satisfies Record<string, Write>;

export async function loadBaseImage(agent: LiveAgent): Promise<void> {
  await agent.ok(...await prepareLoad(agent, { name: BASE_IMAGE, version: 0 }));
}

/** Waits until containers see one of these versions, intact. Throws with what they see instead. */
export async function expectVersion(
  agent: LiveAgent,
  write: Write,
  versions: readonly number[],
): Promise<void> {
  let seen = "";
  await until(
    () => `version ${versions.join(" or ")} is intact, instead of ${JSON.stringify(seen)}`,
    async () => {
      seen = await write.read(agent);
      return versions.some((version) => write.expected(version) === seen);
    },
  );
}

/** Returns the content of the files from the first start that make a node what it is, by their names. */
export function identityFiles({ dataDir }: LiveAgent): Record<string, string> {
  const names = ["token", "identity.key", "peer.pem", "proxy.pem", "cluster.keyring"];
  return Object.fromEntries(names.map((name) => [name, Deno.readTextFileSync(`${dataDir}/${name}`)]));
}

async function prepareLoad(
  agent: LiveAgent,
  { name, version }: { name: string; version: number },
): Promise<string[]> {
  const layer: Record<string, TarEntry> = {};
  for (const [i, bytes] of dataFiles(version).entries()) {
    layer[`data/${String(i).padStart(4, "0")}`] = { bytes };
  }
  await Deno.writeFile(
    `${agent.dir}/image.tar`,
    ociLayoutTar([{ name, image: busyboxImage({ layers: [layer] }) }]),
  );
  return ["image", "load", `${agent.dir}/image.tar`];
}

/** Returns the files in /data of an image. Every second version has too many to sync them one by one. */
function dataFiles(version: number): Uint8Array[] {
  const random = seededRandom(version);
  const count = version % 2 === 0 ? 8 : MAX_SINGLE_SYNCS;
  return [random.bytes(2 << 20), ...Array.from({ length: count }, () => random.bytes(random.int(8_000)))];
}

function dataHash(version: number): string {
  return `${
    dataFiles(version).reduce((hash, bytes) => hash.update(bytes), createHash("sha256")).digest("hex")
  }  -\n`;
}

async function output(agent: LiveAgent, args: readonly string[]): Promise<string> {
  const { code, out, err } = await agent.cli(args);
  return code === 0 ? out : err;
}
