import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { busyboxImage, ociLayoutTar, type TestImage } from "../../support/images.ts";
import { randomBytes } from "../../support/random.ts";
import { startRegistry } from "../../support/registry.ts";
import { newSigner, simpleSignatures } from "../../support/signatures.ts";
import { LiveAgent } from "../support/live_agent.ts";
import { assertRefused } from "./refusal.ts";
import { until } from "../../support/until.ts";

const IMAGE = "test/web:1";
/** Size of a layer whose pull takes long enough to show progress. */
const BIG_LAYER_BYTES = 24 << 20;
const REGISTRY = "127.0.0.1:5000";

Deno.test("images are pulled from a registry, loaded, listed and removed", async (t) => {
  await using registry = await startRegistry();
  await registry.push(
    busyboxImage({ layers: [{ big: { bytes: randomBytes(BIG_LAYER_BYTES) } }] }),
    "team/big:1",
  );
  await registry.push(busyboxImage(), "team/web:1");
  await using agent = await LiveAgent.start();
  await using _inside = await registry.serveOn(agent.host, REGISTRY);

  await t.step("a pull without a terminal prints no progress", async () => {
    const { code, out, err } = await agent.cli(["image", "pull", `${REGISTRY}/team/web:1`]);
    assert.equal(code, 0, err);
    assert.match(out, /^127\.0\.0\.1:5000\/team\/web:1 sha256:[0-9a-f]{64}\n$/);
    assert.equal(err, "");
  });
  await t.step("a pull shows its progress on a terminal and clears it", async () => {
    // On a fast machine, the layer would otherwise arrive before the first report of its bytes.
    await agent.host.run("tc", ..."qdisc add dev lo root tbf rate 200mbit burst 256k limit 8m".split(" "));
    const { code, out } = await agent.terminal(`hypercore image pull ${REGISTRY}/team/big:1`);
    await agent.host.run("tc", "qdisc", "del", "dev", "lo", "root");
    assert.equal(code, 0, out);
    assert.match(out, /[0-9a-f]{12} {2}downloading \S+ \w?iB \/ 24\.0 MiB/);
    assert.match(out.split("\x1b[J").at(-1)!, /^127\.0\.0\.1:5000\/team\/big:1 sha256:[0-9a-f]{64}\s*$/);
  });
  await t.step("a spawn pulls a missing image", async () => {
    await agent.ok("image", "rm", `${REGISTRY}/team/web:1`);
    const id = await agent.spawn("--image", `${REGISTRY}/team/web:1`, "--mem", "64");
    await agent.ok("stop", id);
  });
  await t.step("an archive is loaded from a file and from standard input", async () => {
    await agent.load(busyboxImage(), IMAGE);
    const listed = JSON.parse(await agent.ok("image", "list", "--json"));
    const names = listed.map(({ name }: { name: string }) => name).sort();
    assert.deepEqual(names, [
      "127.0.0.1:5000/team/big:1",
      "127.0.0.1:5000/team/web:1",
      "docker.io/test/web:1",
    ]);
    assert.deepEqual(Object.keys(listed[0]).sort(), ["createdAt", "digest", "name", "platform", "sizeBytes"]);
    assert.match(await agent.ok("image", "ls"), /^NAME +DIGEST +PLATFORM +SIZE +AGE\n/);
  });
  await t.step("an archive with only a tag is loaded under a given name", async () => {
    // Unusual values that Docker accepts: an empty entrypoint and group, and a relative working directory.
    const config = { Entrypoint: [""], Cmd: ["sleep", "600"], User: "1000:", WorkingDir: "data/new" };
    const file = `${agent.dir}/tagged.tar`;
    await Deno.writeFile(file, ociLayoutTar([{ image: busyboxImage({ config }), name: "1.14.4" }]));
    assertRefused(await agent.cli(["image", "load", file]), {
      code: 1,
      message: /only the tag "1\.14\.4".*--name/,
    });
    assert.match(
      await agent.ok("image", "load", "--name", "test/own", file),
      /^docker\.io\/test\/own:1\.14\.4 sha256:/,
    );
    const id = await agent.spawn("--image", "test/own:1.14.4", "--mem", "64");
    assert.equal(await agent.ok("exec", id, "sh", "-c", "id -u; id -g; pwd"), "1000\n1000\n/data/new\n");
    await agent.ok("stop", id, "--grace", "0");
    await agent.ok("image", "rm", "test/own:1.14.4");
  });
  await t.step("a push from docker or podman sends only missing layers", async () => {
    const [old, next] = ["old", "new"].map((text) => busyboxImage({ text }));
    await agent.load(old, "test/push:1");
    // The layer of both images is damaged in the archive, so that it would be refused.
    const tar = ociLayoutTar([{ image: next, name: "1" }]);
    const at = indexOf(tar, old.layers[0].bytes.subarray(0, 512));
    tar[at + 1_000] ^= 0xff;
    await Deno.writeFile(`${agent.dir}/next.tar`, tar);
    const bin = `${agent.dir}/bin`;
    await Deno.mkdir(bin);
    const script = `#!/bin/sh\n[ "$*" = "image save test/push:2" ] && exec cat ${agent.dir}/next.tar\n` +
      `echo "no such image" >&2; exit 1\n`;
    await Deno.writeTextFile(`${bin}/docker`, script, { mode: 0o755 });
    const env = { PATH: `${bin}:${Deno.env.get("PATH")}` };
    const { code, out, err } = await agent.cli(["image", "push", "test/push:2"], { env });
    assert.equal(code, 0, err);
    assert.equal(out, `docker.io/test/push:2 ${next.manifest.digest}\n`);
    assertRefused(await agent.cli(["image", "push", "test/absent:1"], { env }), {
      code: 1,
      message: /test\/absent:1.*docker: no such image; podman: /,
    });
    // Podman exports a directory with the manifest and the blobs.
    const saved = `${agent.dir}/saved`;
    await Deno.mkdir(saved);
    await Deno.writeFile(`${saved}/manifest.json`, next.manifest.bytes);
    for (const { digest, bytes } of [next.config, ...next.layers]) {
      await Deno.writeFile(`${saved}/${digest.slice(7)}`, bytes);
    }
    const podman =
      `#!/bin/sh\nfor option; do case $option in --output=*) exec cp -r ${saved} "\${option#*=}";; esac; done\n`;
    await Deno.writeTextFile(`${bin}/podman`, podman, { mode: 0o755 });
    const byPodman = await agent.cli(["image", "push", "test/push:3"], { env });
    assert.deepEqual(
      [byPodman.out, byPodman.err],
      [`docker.io/test/push:3 ${next.manifest.digest}\n`, "Uploaded 1 image.\n"],
    );
    for (const tag of [1, 2, 3]) await agent.ok("image", "rm", `test/push:${tag}`);
  });
  await t.step("errors are reported in one line", async () => {
    const before = await agent.inventory();
    const table: [string[], number, RegExp][] = [
      [["image", "pull", `${REGISTRY}/team/absent:1`], 1, /team\/absent:1.*(not found|unknown|no such)/i],
      [["image", "pull", "127.0.0.1:1/team/web:1"], 1, /127\.0\.0\.1:1/],
      [["image", "pull", "UPPER CASE"], 2, /"UPPER CASE"/],
      [["image", "rm", "test/absent:1"], 1, /test\/absent:1/],
      [["image", "load", "/nonexistent.tar"], 1, /\/nonexistent\.tar/],
      [["image", "load", "/etc/passwd"], 1, /archive|tar|layout/],
    ];
    for (const [args, code, message] of table) assertRefused(await agent.cli(args), { code, message });
    assert.deepEqual(await agent.inventory(), before);
  });
  await t.step("removed images are deleted with their snapshots", async () => {
    for (const name of [IMAGE, `${REGISTRY}/team/big:1`, `${REGISTRY}/team/web:1`]) {
      assert.equal(await agent.ok("image", "rm", name), `${name}\n`);
    }
    assert.deepEqual(JSON.parse(await agent.ok("image", "list", "--json")), []);
    await until("the snapshots are gone", async () => (await agent.inventory()).snapshots.length === 0);
  });
  await t.step("a registry chooses the image of a tag, but not that of a digest or a restart", async () => {
    const [one, two, three] = ["one", "two", "three"].map((text) => busyboxImage({ text }));
    const name = `${REGISTRY}/team/tag:1`;
    await registry.push(one, "team/tag:1");
    const id = await agent.spawn("--image", name, "--ports", "8080:8080");
    await registry.push(two, "team/tag:1");
    assert.equal(await agent.ok("image", "pull", name), `${name} ${two.manifest.digest}\n`);
    Deno.kill(JSON.parse(await agent.ok("inspect", id, "--json")).pid, "SIGKILL");
    await until("it has restarted", async () => Number((await agent.list())[0].restarts) === 1);
    await until("it serves", async () => await agent.page(id) === "one");
    await agent.ok("stop", id, "--grace", "0");

    // A policy with required signatures leaves the registry only the signed images.
    const signer = newSigner();
    const { digest } = two.manifest;
    const { manifest, blobs } = simpleSignatures({ digest, signer });
    const signature = { ...two, manifest, config: blobs.at(-1)!, layers: blobs.slice(0, -1) };
    await registry.push(signature, `team/tag:${digest.replace(":", "-")}.sig`);
    const permissions = { required_signatures: { "**": { release: signer.pem } } };
    const policy = `${agent.dir}/signed.json`;
    await Deno.writeTextFile(policy, JSON.stringify({ name: "signed", mode: "enforce", permissions }));
    const spawn = ["spawn", "--image", name, "--policy", policy];
    await agent.ok("stop", (await agent.ok(...spawn)).split("\n")[0], "--grace", "0");
    await agent.ok("image", "rm", name);
    await registry.push(three, "team/tag:1");
    assertRefused(await agent.cli(spawn), { code: 1, message: /has no valid signature by "release"/ });

    const stored = ({ manifest: { digest } }: TestImage) => {
      const hex = digest.replace("sha256:", "");
      return `${registry.dir}/data/docker/registry/v2/blobs/sha256/${hex.slice(0, 2)}/${hex}/data`;
    };
    await Deno.copyFile(stored(two), stored(three));
    const path = `team/tag/manifests/${three.manifest.digest}`;
    const accept = `accept: ${three.manifest.mediaType}`;
    const answer = await agent.curl("-H", accept, `http://${REGISTRY}/v2/${path}`);
    assert.equal(answer, new TextDecoder().decode(two.manifest.bytes));
    const pull = ["image", "pull", `${REGISTRY}/team/tag@${three.manifest.digest}`];
    assertRefused(await agent.cli(pull), { code: 1, message: /the manifest's digest is sha256/ });
  });
});

/** Returns the position of a part within bytes. */
function indexOf(bytes: Uint8Array, part: Uint8Array): number {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).indexOf(part);
}
