import assert from "node:assert/strict";
import { dirname } from "node:path";
import { runCommand } from "../lib/command.ts";
import { LayerFiles } from "../oci/layer_files.ts";
import { SEEDING_MARKER, Shares } from "./shares.ts";

const MOUNT = { type: "share", source: "nfs://nas/site", target: "/www", isReadOnly: false } as const;
const IMAGE_FILES = ["./.hidden", "./index.html", "./media", "./media/film"];

/** An image with files in /www, and a tmpfs that takes the place of a share in two containers. */
class Site implements AsyncDisposable {
  readonly #dir = Deno.makeTempDirSync({ prefix: "hc-shares-" });
  readonly #shares = new Shares(this.#dir, new LayerFiles());
  readonly #paths = ["first", "second"].map((id) => this.#shares.pathOf(id, MOUNT));
  readonly image = `${this.#dir}/layer/www`;

  async create(): Promise<void> {
    const [first, second] = this.#paths;
    await shell(`mkdir -p ${this.image}/media ${first} ${second}; cd ${this.image}
      echo page >index.html; touch .hidden; head -c 1M /dev/urandom >media/film; chown -R 33:34 .; chmod 750 .
      mount -t tmpfs -o size=16m share ${first}; mount --bind ${first} ${second}`);
  }

  async seed(id = "first"): Promise<void> {
    await shell(`rm -rf ${this.#dir}/share-seeds/${id}`);
    await this.#shares.seed({ id, mounts: [MOUNT] }, { layers: [dirname(this.image)] });
  }

  /** Runs a script in the share, and returns the output. */
  run(script: string): Promise<string> {
    return shell(`cd ${this.#paths[0]}; ${script}`);
  }

  async files(): Promise<string[]> {
    return (await this.run("find . -mindepth 1")).split("\n").filter(Boolean).sort();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await shell(`umount ${this.#paths.join(" ")} || true; rm -rf ${this.#dir}`);
  }
}

async function shell(script: string): Promise<string> {
  const { code, stdout, stderr } = await runCommand({
    program: "sh",
    args: ["-ec", script],
    timeoutMs: 60_000,
  });
  assert.equal(code, 0, stderr);
  return stdout.trim();
}

Deno.test("a share gets the image's files and owners only while it is empty", async () => {
  await using site = new Site();
  await site.create();
  await site.seed();
  assert.deepEqual(await site.files(), IMAGE_FILES);
  assert.equal(await site.run("stat -c '%u:%g %a' .; stat -c %u media/film"), "33:34 750\n33");
  await site.run("rm -r media");
  await site.seed();
  assert.deepEqual(await site.files(), ["./.hidden", "./index.html"]);
});

Deno.test("a failed copy leaves the share empty, and the next start copies all files", async () => {
  await using site = new Site();
  await site.create();
  await site.run("mount -o remount,size=64k $PWD");
  await assert.rejects(site.seed(), /No space left on device/);
  assert.deepEqual(await site.files(), []);
  await site.run("mount -o remount,size=16m $PWD");
  await site.seed();
  await site.run(`diff -r . ${site.image}`);
});

Deno.test("the next start completes an interrupted copy, and keeps the files of others", async () => {
  await using site = new Site();
  await site.create();
  await site.run(`mkdir -p ${SEEDING_MARKER}/killed/media; echo half >${SEEDING_MARKER}/killed/media/film
    echo edited >index.html; echo mine >upload; mount -o remount,size=64k $PWD`);
  await assert.rejects(site.seed(), /No space left on device/);
  await site.run("mount -o remount,size=16m $PWD");
  await site.seed();
  assert.deepEqual(await site.files(), [...IMAGE_FILES, "./upload"]);
  assert.equal(
    await site.run(`cmp media/film ${site.image}/media/film; cat index.html upload`),
    "edited\nmine",
  );
});

Deno.test("two containers can seed the same share at once", async () => {
  await using site = new Site();
  await site.create();
  await site.run(`cd ${site.image}/media; seq 2000 | xargs touch`);
  await Promise.all([site.seed("first"), site.seed("second")]);
  await site.run(`diff -r . ${site.image}`);
});
