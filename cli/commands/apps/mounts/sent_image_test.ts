import assert from "node:assert/strict";
import { WHOLE_FILE_BYTES } from "../../../../agent/apps/stored_copies/path_contents.ts";
import { fake } from "../../../../tests/support/fake.ts";
import type { Api } from "../../../client/mod.ts";
import type { Interrupt } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import { describeImage, sendImage } from "./sent_image.ts";

const NAME = "hypercore.internal/shop/files.0123456789ab";

/** A temporary directory with a small, a large and an empty file, a long name and a link. */
class Site implements Disposable {
  readonly path = Deno.realPathSync(Deno.makeTempDirSync());

  constructor() {
    Deno.mkdirSync(`${this.path}/a`);
    for (const name of ["", "a"]) Deno.chmodSync(`${this.path}/${name}`, 0o755);
    this.write("a/small", "a");
    this.write("a.large", "a".repeat(WHOLE_FILE_BYTES + 1));
    this.write("Empty", "");
    this.write("ü".repeat(100), "a");
    Deno.symlinkSync("a", `${this.path}/link`);
  }

  /** Writes a file, and gives it the same modification time as always. */
  write(name: string, text: string): void {
    Deno.writeTextFileSync(`${this.path}/${name}`, text, { mode: 0o644 });
    Deno.utimeSync(`${this.path}/${name}`, 1_000, 1_000);
  }

  async digest(): Promise<string> {
    return (await describeImage(this.path, NAME)).digest;
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.path, { recursive: true });
  }
}

Deno.test("files have the digest that 0.5.0 gives them, so an upgrade replaces nothing", async () => {
  using site = new Site();
  assert.equal(
    await site.digest(),
    "sha256:54cf9dc3b1db721b78d7f8748771b91fe5d1f6d9ab9f3e610831b448502bde61",
  );
});

Deno.test("a change that keeps a file's size and modification time changes the digest", async () => {
  using site = new Site();
  const digests = new Set([await site.digest()]);
  site.write("a/small", "b");
  digests.add(await site.digest());
  site.write("a.large", "b".padStart(WHOLE_FILE_BYTES + 1, "a"));
  digests.add(await site.digest());
  assert.equal(digests.size, 3);
});

Deno.test("a name that marks a deleted file in images is rejected", async () => {
  using site = new Site();
  site.write("a/.wh.b", "");
  await assert.rejects(site.digest(), /a\/\.wh\.b is reserved in images/);
});

Deno.test("an image is sent unless it is deployed, and the node has it whole", async () => {
  using site = new Site();
  const image = await describeImage(site.path, NAME);
  const isSent = async ({ isDeployed = true, digests = [image.layer.digest], digest = image.digest }) => {
    let messages: unknown[] = [];
    const service = {
      findBlobs: () => Promise.resolve({ digests }),
      listImages: () => Promise.resolve({ images: [{ name: `${NAME}:latest`, digest }] }),
      async load(sent: AsyncIterable<unknown>) {
        messages = await Array.fromAsync(sent);
        return { images: [] };
      },
    };
    const api = fake<Api>({ client: () => service as never, failure: () => assert.fail });
    const io = fake<Io>({ stderrIsTerminal: false, env: () => undefined, err: () => Promise.resolve() });
    await sendImage(image, { api, io, interrupt: fake<Interrupt>({ callOptions: {} }), isDeployed });
    return messages.length > 0;
  };
  assert.equal(await isSent({}), false);
  assert.equal(await isSent({ isDeployed: false }), true);
  assert.equal(await isSent({ digests: [] }), true);
  assert.equal(await isSent({ digest: "sha256:other" }), true);
});
