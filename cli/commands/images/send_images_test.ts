import assert from "node:assert/strict";
import { readArchive } from "../../../runtime/image/archive.ts";
import { savedImage } from "./send_images.ts";

Deno.test("an image of podman is complete if its layers are sparse files", async () => {
  const dir = await Deno.makeTempDir();
  const path = Deno.env.get("PATH")!;
  const hex = "1".repeat(64);
  const podman = `#!/bin/sh
for option; do case $option in --output=*) mkdir "\${option#*=}" && cd "\${option#*=}";; esac; done
echo '{"mediaType":"m"}' > manifest.json
truncate --size=100000 ${hex}
`;
  try {
    await Deno.writeTextFile(`${dir}/docker`, "#!/bin/sh\nexit 1\n", { mode: 0o755 });
    await Deno.writeTextFile(`${dir}/podman`, podman, { mode: 0o755 });
    Deno.env.set("PATH", `${dir}:${path}`);
    const sizes = new Map<string, number>();
    for await (const entry of readArchive(savedImage("web", new AbortController().signal))) {
      if (entry.kind === "file") sizes.set(entry.path, entry.size);
    }
    assert.equal(sizes.get(`blobs/sha256/${hex}`), 100_000);
  } finally {
    Deno.env.set("PATH", path);
    await Deno.remove(dir, { recursive: true });
  }
});
